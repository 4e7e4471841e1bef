"""A live process of the model, its failure detector, and the operating-system helpers they need. No Ray."""
