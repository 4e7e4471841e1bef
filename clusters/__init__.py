"""Shared-memory graphs and their fault tolerance, and the placement of a run's actors."""
