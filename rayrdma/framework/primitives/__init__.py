"""The public primitives, such as `Dict`, `Queue` and `Lock`. Users import them from `rayrdma`."""

from rayrdma.system.platform import require_linux

require_linux()
