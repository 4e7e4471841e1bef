"""Public exceptions of code that runs on Ray. Those that do not need Ray are in `rayrdma.model.errors`."""

from rayrdma.actors.ray_support.head import HeadLost
from rayrdma.replication.coroutines.protocol import CallCancelled, StateNotCopyable
from rayrdma.replication.executor.auditor import StateDiverged

__all__ = ["CallCancelled", "HeadLost", "StateDiverged", "StateNotCopyable"]
