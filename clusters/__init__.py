"""Shared-memory graphs and their fault tolerance, actor placement, and the resource limits of a host."""
