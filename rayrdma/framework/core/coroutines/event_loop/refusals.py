"""Refuses everything that an event loop does outside its process (rule W5 in `coroutines.machine`)."""

from __future__ import annotations

from asyncio import AbstractEventLoop
from collections.abc import Callable
from typing import Any, NoReturn

from rayrdma.framework.earlier import rules
from rayrdma.model.errors import UsageError

REMEDY = "do that in an async function with @rayrdma.step, and await that"
RELEASED_REMEDY = "use rayrdma.send(task, ..., then=self.method), or do that work in the caller"


def refuse_waiting(loop: Any, what: str) -> NoReturn:
    """Raise the error for a method that awaits ``what``, which is outside the actor."""
    remedy = REMEDY if loop.host is None or loop.host.follows(rules.STEP_ADVICE) else RELEASED_REMEDY
    error = UsageError(
        f"a replicated method cannot await {what}, because each replica would get another response; {remedy}"
    )
    if remedy is REMEDY:
        vars(error)["refuses_waiting"] = True
    raise error


def refusal_in(error: BaseException) -> BaseException:
    """Return the refusal that a library has hidden in a group, as httpx does when it connects, or else the error."""
    inner = error
    while isinstance(inner, BaseExceptionGroup) and len(inner.exceptions) == 1:
        inner = inner.exceptions[0]
    return inner if "refuses_waiting" in vars(inner) else error


def _refusal(name: str) -> Callable[..., NoReturn]:
    def refuse(loop: Any, /, *args: object, **kwargs: object) -> NoReturn:
        if name.startswith(("run_", "shutdown_", "set_")) or name in ("stop", "close") or name.endswith("_handler"):
            raise UsageError(f"a replicated method cannot call {name} on the actor's event loop; remove that call")
        refuse_waiting(loop, f"I/O ({name})")

    return refuse


RefusingLoop: Any = type(
    "RefusingLoop",
    (AbstractEventLoop,),
    {name: _refusal(name) for name in vars(AbstractEventLoop) if not name.startswith("_")},
)
"""An event loop whose every method raises UsageError, including those that later versions of asyncio add."""
