"""The event loop on which an async actor's constructor runs, and the first snapshot of such an actor.

The constructor runs in the creator's process. The tasks that it creates do not start there, but in the actor.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextvars import copy_context
from typing import Any

from rayrdma.framework.core.coroutines.call_table import CallTable
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.image import Image, record_loop, with_origins
from rayrdma.framework.core.serde.awaitables import user_variables
from rayrdma.framework.core.serde.state import dump_with_code
from rayrdma.framework.core.state_machine.snapshot_format import join_snapshot
from rayrdma.framework.earlier.rules import Rule
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE


class ConstructionLoop(ReplicatedLoop):
    """A loop that only collects tasks, and is its own host. Call `discard` afterwards.

    Args:
        clock_ns: returns the wall-clock time, which is comparable with log time.
    """

    def __init__(self, clock_ns: Callable[[], int]) -> None:
        super().__init__()
        self._clock_ns, self._ambient = clock_ns, copy_context()

    @property
    def runs_waiters_again(self) -> bool:
        return False

    def now_ns(self, is_reading: bool) -> int:
        """Return the time of the loop."""
        return self._clock_ns()

    def follows(self, rule: Rule) -> bool:
        """Return True, because a constructor is never replayed."""
        return True

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:
        if isinstance(
            getattr(callback, "__self__", None), asyncio.Task
        ):  # a task's first step, which must not run here
            return super().call_soon(callback, *args, context=context)
        return self.call_later(0, callback, *args, context=context)

    def first_snapshot(self, value: Any, limits: Mapping[str, int]) -> bytes:
        """Return the snapshot from which the replicas start. ``limits`` are those of `CallTable`.

        Raises:
            UsageError: a task cannot be started in another process.
        """
        roots = [task for task in self.tasks.values() if not task._must_cancel]  # type: ignore[attr-defined]
        for task in roots:
            if names := sorted(user_variables(task.context, self._ambient).keys() - {"decimal_context"}):
                raise UsageError(
                    f"the task {task.label} of {type(value).__name__}.__init__ would not see the context variable "
                    f"{names[0]} in the replicas; pass it as an argument"
                )
            try:
                if task.origin is None:
                    raise TypeError("it is not a call of an async def function")
                dump_with_code(with_origins(value, [task])(None))
            except Exception as error:
                raise UsageError(
                    f"{type(value).__name__}.__init__ created the task {task.label}, which cannot be copied to the "
                    f"replicas: {error}; pass it an async method of self with picklable arguments"
                ) from error
        image = Image(record_loop(self, CallTable(dict(limits)), roots))
        return join_snapshot(b"", dump_with_code(with_origins(value, roots)(value)), b"", ENCODE(image))
