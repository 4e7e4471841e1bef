"""The public API of replicated actors. Users import these names from `rayrdma`."""

from rayrdma.system.platform import require_linux

require_linux()
