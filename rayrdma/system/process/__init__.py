"""The model's process as a real OS process, its failure detector, and their OS helpers. No Ray."""

from rayrdma.system.platform import require_linux

require_linux()
