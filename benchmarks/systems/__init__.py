"""The systems that replicated actors are compared with, and the workloads that all of them run."""
