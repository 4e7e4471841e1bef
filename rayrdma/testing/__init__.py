"""Test replicated actors in a deterministic simulation, without Ray. See docs/guides/testing.md."""

from rayrdma.testing.cluster import SimulatedCluster
from rayrdma.testing.deadlock import Deadlock

__all__ = ["Deadlock", "SimulatedCluster"]
