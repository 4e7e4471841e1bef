"""The model's process as a real OS process, the inputs of its failure detector, and OS helpers. No Ray."""

from rayrdma.system.platform import require_linux

require_linux()
