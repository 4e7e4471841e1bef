"""`rayrdma tradeoff`: measure fault tolerance against connections per NIC, and report it as data, charts and text."""
