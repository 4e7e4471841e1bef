"""Rejects values that a replicated actor cannot keep: ObjectRefs, and handles of Ray actors if it is stored.

Ray frees the value of an ObjectRef when the process that owns it exits, and no Ray actor outlives its cluster.

Ray does not count a handle that a replicated actor holds. The process that passes one therefore keeps it, as it does
with any handle that ``ray.cloudpickle`` has serialized outside a task's arguments.
"""

from __future__ import annotations

from functools import partial
from typing import Any

import ray
from ray.actor import ActorHandle

from rayrdma.model.errors import UsageError
from rayrdma.process_state import per_process
from rayrdma.replication.serde.payloads import mentions
from rayrdma.replication.serde.pickling import CloudPickler
from rayrdma.replication.serde.state import state_pieces
from rayrdma.replication.state_machine.context import in_replicated_method

_passed_handles: set[Any] = per_process(set)


def check_no_transient_refs(value: Any, data: bytes, where: str, stored: bool = False, hint: str = "") -> None:
    """Check that a value contains no Ray reference that could become invalid while the actor keeps it.

    Args:
        data: the pickled value.
        where: how the error message refers to the value, such as "an argument".
        stored: whether the value must outlive this Ray cluster, which rules out the handles of Ray actors.
        hint: text to append to the error for an ObjectRef, which names another fix.
    Raises:
        UsageError: the value contains an ObjectRef, or is stored and contains an actor handle.
    """
    # Searching the pickle for these class names is fast, and spares most values the slower traversal.
    if mentions(data, b"ObjectRef") or mentions(data, b"ActorHandle"):
        state_pieces(value, partial(ReferenceChecker, where, stored, hint))


class ReferenceChecker(CloudPickler):
    """A pickler that only serves to visit each part of a value and reject Ray references."""

    def __init__(self, where: str, stored: bool, hint: str, file: Any, protocol: int) -> None:
        super().__init__(file, protocol)
        self._where, self._stored, self._hint = where, stored, hint

    def reducer_override(self, part: Any) -> Any:
        """Raise UsageError if a part is a forbidden Ray reference. pickle calls this for all but the built-in types."""
        if isinstance(part, ray.ObjectRef):
            raise UsageError(
                f"{self._where} contains an ObjectRef, whose value Ray may free; "
                f"use the value from ray.get(){self._hint}"
            )
        if isinstance(part, ActorHandle) and self._stored:
            raise UsageError(
                f"{self._where} contains the handle of a Ray actor, which would not survive a restart of the cluster; "
                "pass the actor's name instead"
            )
        # A replica only passes on what a caller has given it, and its copy of a handle keeps nothing alive.
        if isinstance(part, ActorHandle) and not in_replicated_method():
            _passed_handles.add(part)
        return super().reducer_override(part)
