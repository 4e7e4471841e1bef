"""The model's process as a real OS process, its failure detector, and their OS helpers. No Ray."""
