"""The Ray actors of an experiment: its coordinator, processes and memories."""

from rayrdma.system.platform import require_linux

require_linux()
