"""SQLite, as who wants to lose nothing uses it: the counter in a file, which the caller's own process opens."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from rayrdma.actors.laboratory.call_benchmark import Contender


@contextmanager
def sqlite(folder: Path) -> Iterator[Contender]:
    """The counter in a file there.

    With a write-ahead log a call waits for the disk once, without one several times. All threads share a connection:
    those that have one each sleep whenever another one writes.
    """
    with closing(sqlite3.connect(folder / "counter", isolation_level=None, check_same_thread=False)) as connection:
        for statement in (
            "PRAGMA journal_mode=WAL",
            "PRAGMA synchronous=FULL",
            "CREATE TABLE counter AS SELECT 0 AS value",
        ):
            connection.execute(statement)
        turn = threading.Lock()

        def ask(statement: str) -> int:
            with turn:
                ((value,),) = connection.execute(statement)  # it is committed when its last row was taken
                return int(value)

        yield Contender(
            "SQLite, synchronous=FULL",
            lambda: ask("UPDATE counter SET value = value + 1 RETURNING value"),
            lambda: ask("SELECT value FROM counter"),
        )
