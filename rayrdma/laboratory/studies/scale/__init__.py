"""`rayrdma scale`: run Hybrid Ben-Or and m&m Paxos on graphs of 100,000 processes and more."""
