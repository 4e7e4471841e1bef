"""Transports that carry memory operations and messages between OS processes."""

from pathlib import Path

SHARED_MEMORY = Path("/dev/shm")
"""The directory whose files are shared memory for the processes of one host."""
