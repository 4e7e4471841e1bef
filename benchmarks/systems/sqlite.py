"""The SQLite contender: the counter in a file that the caller's own process opens, with full durability."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from benchmarks.systems.call_actors import Contender


@contextmanager
def sqlite(folder: Path) -> Iterator[Contender]:
    """Yield a contender whose counter is in a SQLite database in ``folder``.

    The database uses a write-ahead log, so a write syncs the disk once instead of several times. All threads share one
    connection, because with separate connections SQLite makes a thread sleep whenever another one is writing.
    """
    with closing(sqlite3.connect(folder / "counter", isolation_level=None, check_same_thread=False)) as connection:
        for statement in (
            "PRAGMA journal_mode=WAL",
            "PRAGMA synchronous=FULL",
            "CREATE TABLE counter AS SELECT 0 AS value",
        ):
            connection.execute(statement)
        lock = threading.Lock()

        def ask(statement: str) -> int:
            with lock:
                ((value,),) = connection.execute(statement)  # fetching the last row commits the statement
                return int(value)

        yield Contender(
            "SQLite, synchronous=FULL",
            lambda: ask("UPDATE counter SET value = value + 1 RETURNING value"),
            lambda: ask("SELECT value FROM counter"),
        )
