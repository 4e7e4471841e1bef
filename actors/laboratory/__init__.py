"""The Ray actors of an experiment (coordinator, processes and memories), fault injection, and benchmark actors."""
