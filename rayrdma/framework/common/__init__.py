"""Process-level utilities: background failures, fork hooks, spinning, threads and subprocess calls."""

from rayrdma.system.platform import require_linux

require_linux()
