"""The laboratory's benchmark. `workloads` defines the programs, and each ``on_*`` module writes them for one system."""
