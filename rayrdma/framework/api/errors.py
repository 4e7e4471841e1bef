"""Public exceptions of code that runs on Ray. Those that do not need Ray are in `rayrdma.model.errors`."""

from rayrdma.framework.core.coroutines.protocol import CallCancelled, StateNotCopyable
from rayrdma.framework.core.executor.auditor import StateDiverged
from rayrdma.system.ray_support.head import HeadLost

__all__ = ["CallCancelled", "HeadLost", "StateDiverged", "StateNotCopyable"]
