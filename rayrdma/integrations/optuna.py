"""A journal backend for Optuna on a replicated actor, so that a study survives its cluster without a database."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Unpack

from rayrdma.framework.primitives.base import Options, Primitive
from rayrdma.integrations.journal_state import START, Journal, Position
from rayrdma.model.errors import require_integer

try:
    from optuna.storages.journal import BaseJournalBackend
except ImportError as error:
    if (error.name or "").partition(".")[0] != "optuna":  # Optuna is installed, but one of its dependencies is broken
        raise
    raise ModuleNotFoundError(
        "rayrdma.integrations.optuna needs Optuna 4.0 or later: pip install --upgrade optuna", name="optuna"
    ) from None

__all__ = ["JournalBackend"]

PAGE_BYTES = 256 * 1024
"""The most that one read returns, unless a single record is larger. Other workers' calls run between two pages."""


# BaseJournalSnapshot is left out on purpose. Optuna would send a pickle of all trials after every 100th, which costs
# quadratic traffic and ties the stored state to Optuna's private classes. An unpickled JournalStorage ignores it, too.
class JournalBackend(Primitive, BaseJournalBackend):
    """A backend for ``optuna.storages.JournalStorage`` that keeps the journal in a replicated actor.

    One journal can hold many studies. You can pass the backend, its storage or a study to any task or actor, and use
    them from many processes at once. ``stop(delete=True)`` deletes the journal with all its studies.

    Args:
        name: the name under which other processes find the journal. It is created if the name is free. None creates a
            new, unnamed journal, which is not stored.
        namespace: the namespace of ``name``. None means this job's Ray namespace.
        storage_path: the directory or bucket in which a named journal is stored. None uses the job's default (see
            `rayrdma.init`), and an empty string turns storage off.
        **options: the `Options` of the primitives. Unlike a primitive, a journal is stand-alone unless you name a
            ``pool``.
    Raises:
        UsageError: the name belongs to an actor of another class.
    """

    _replicated = Journal
    _seen: Position = START

    def __init__(
        self,
        name: str | None = None,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        **options: Unpack[Options],
    ) -> None:
        # A stored pool belongs to one cluster at a time, so pooled journals could not run on different clusters.
        options.setdefault("pool", None)
        super().__init__(name, namespace, storage_path, **options)

    def __getstate__(self) -> dict[str, Any]:
        """Leave out the position, because an unpickled ``JournalStorage`` reads the journal from its start."""
        return {name: value for name, value in vars(self).items() if name != "_seen"}

    def append_logs(self, logs: list[dict[str, Any]]) -> None:
        """Append records atomically and exactly once, even if the leader fails during the call.

        Args:
            logs: the records, which must be serializable as JSON.
        Raises:
            TypeError: a record is not serializable. Nothing is appended.
            UsageError: the journal is full, or has lost records that this backend has read. Nothing is appended.
        """
        try:
            lines = "".join(json.dumps(log, separators=(",", ":")) + "\n" for log in logs)
        except TypeError as error:
            raise TypeError(
                f"cannot write to Optuna's journal: {error}; convert the value to a str, int, float, list or dict"
            ) from None
        if lines:
            self._call("append", lines.encode(), self._seen)

    def read_logs(self, log_number_from: int) -> Iterator[dict[str, Any]]:
        """Yield, in order, the records that the journal has when the iteration begins.

        Args:
            log_number_from: the number of the first record to yield. The journal starts at 0.
        Raises:
            UsageError: the journal has lost records that this backend has read.
        """
        first, end = require_integer(log_number_from, "log_number_from", 0), None
        while end is None or first < end:
            lines, position, size = self._call("page", first, PAGE_BYTES, self._seen)
            self._seen = max(self._seen, position)
            if end is None:  # stop at the first size, so that a read neither chases writers nor ends within a batch
                end = size
            yield from map(json.loads, lines.splitlines()[: end - first])
            first, _ = position

    def _summary(self) -> str:
        return f"records={self._call_for_repr('size')}"
