"""What an operator sees of a call or a background task."""

from __future__ import annotations

import msgspec

WAITING, CANCELLING, FINISHED, FAILED, CANCELLED = "waiting", "cancelling", "finished", "failed", "cancelled"


class CallFrame(msgspec.Struct, frozen=True):
    """A function in which a call waits.

    Attributes:
        file: the function's file.
        line: the number of the line at which it waits.
        function: its name.
        source: the text of that line; empty if the leader's node does not have it.
        variables: a short text for each variable, if they were requested.
    """

    file: str
    line: int
    function: str
    source: str
    variables: dict[str, str] = {}


class CallInfo(msgspec.Struct, frozen=True):
    """A call of an async method, a background task, or a step that none of those awaits.

    Attributes:
        id: the call's ``call_id``, or else one that starts with ``@call-``, ``@task-`` or ``@step-``.
        state: "waiting", "cancelling", "finished", "failed" or "cancelled".
        function: the name of its method or function.
        name: the name that ``asyncio.create_task`` has given a task; otherwise empty.
        started: when it began, in seconds since 1970; None if that is unknown.
        ended: when it ended, or None.
        expires: when its result will be dropped, or None.
        version: the version of the code in which it waits, as in `Status.version`.
        awaits: what it waits for, such as ``step charge`` or ``Event.wait``.
        location: the file and line at which it waits.
        error: what it has raised.
        traceback: that error's traceback. Only `describe_call` fills in this field and the following ones.
        result: the start of a text like the ``repr`` of its result.
        stack: the functions in which it waits, the outermost first, continued through the first task that it awaits.
    """

    id: str
    state: str
    function: str
    name: str = ""
    started: float | None = None
    ended: float | None = None
    expires: float | None = None
    version: str = ""
    awaits: str = ""
    location: str = ""
    error: str = ""
    traceback: str = ""
    result: str = ""
    stack: list[CallFrame] = []
