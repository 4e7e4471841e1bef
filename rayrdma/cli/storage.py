"""The commands that work on a storage path without Ray, such as ``ls``, ``backup`` and ``restore``."""

from __future__ import annotations

import os
import sys
import time
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Console

from rayrdma.cli.options import check_output_path
from rayrdma.cli.output import print_command_result
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.terminal import grid

from .options import AsJson

if TYPE_CHECKING:
    from rayrdma.framework.persistence.backups import StoredActor

STORAGE_PATH_ENV = "RAYRDMA_STORAGE_PATH"
MAX_LISTED_ACTORS = 200
"""``ls`` lists at most this many actors, plus every actor that cannot be opened."""
StoragePath = Annotated[
    str, typer.Option(envvar=STORAGE_PATH_ENV, help="The storage path: a directory or a bucket URI.")
]
Name = Annotated[str, typer.Argument(help="Name of the actor, as `rayrdma ls` shows it.")]


def _import_from_working_directory() -> None:
    """Let a replay find the modules that are not shipped, as Ray's workers and ``python -m rayrdma`` do."""
    if not sys.flags.safe_path and os.getcwd() not in sys.path:
        sys.path.append(os.getcwd())


def ls(
    path: Annotated[
        str, typer.Argument(envvar=STORAGE_PATH_ENV, help="The storage path: a directory or a bucket URI.")
    ],
    as_json: AsJson = False,
    check: Annotated[
        bool, typer.Option("--check", help="Replay each actor, and exit with code 69 if one cannot be opened here.")
    ] = False,
) -> int:
    """List the actors in a storage path, and report damaged files. Like backup and restore, this needs no Ray.

    Only --check runs the actors' code. It imports their modules, and replays their calls without a network.
    """
    from rayrdma.framework.persistence.backups import list_stored_actors  # imported late: slow to import
    from rayrdma.framework.storage.paths import display_path

    def show(console: Console, found: list[StoredActor]) -> None:
        if not found:
            console.print(f"no actor is stored in {display_path(path)}")
            return
        table = grid("actor", "class", "last alive")
        table.columns[0].overflow = "fold"  # wrap long names instead of truncating them, so users can copy them
        for stored in found[:MAX_LISTED_ACTORS] + [stored for stored in found[MAX_LISTED_ACTORS:] if stored.trouble]:
            seen = f"{time.strftime('%F %T', time.localtime(stored.seen))} on {stored.host}" if stored.seen else ""
            name = stored.name if stored.name.isprintable() else repr(stored.name)
            table.add_row(name, stored.kind, stored.trouble or seen)
        console.print(table)
        if len(found) > MAX_LISTED_ACTORS:
            console.print(f"{len(found):,} actors in total; use --json to list them all")

    if check:
        _import_from_working_directory()
    print_command_result(found := list_stored_actors(path, check), as_json, show)
    return EnvironmentProblem.exit_code if check and any(stored.trouble for stored in found) else 0


def backup(
    name: Name,
    file: Annotated[Path, typer.Argument(help="The backup file to write.", callback=check_output_path)],
    storage_path: StoragePath,
    at: Annotated[
        str | None,
        typer.Option(
            help="Back up the state as of this local time, such as 2026-12-24T18:00. "
            "The actor's keep= option must have retained it."
        ),
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Overwrite the file if it exists.")] = False,
) -> int:
    """Copy a stored actor to a backup file. The actor may be running."""
    from rayrdma.framework.persistence.backups import back_up

    try:
        timestamp = None if at is None else datetime.fromisoformat(at).timestamp()
    except ValueError as error:
        raise UsageError(f"--at {at} is not a valid time; use the format 2026-12-24T18:00") from error
    _import_from_working_directory()
    back_up(storage_path, name, file, timestamp, force)
    return 0


def restore(
    file: Annotated[Path, typer.Argument(help="A file written by `rayrdma backup`.", exists=True, dir_okay=False)],
    name: Name,
    storage_path: StoragePath,
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace a stored actor of that name. It must not be running.")
    ] = False,
) -> int:
    """Write a backup to a storage path. The next cluster that opens the actor starts from that state."""
    from rayrdma.framework.persistence import backups

    _import_from_working_directory()
    backups.restore(storage_path, name, file, replace)
    return 0


def accept_replay(name: Name, storage_path: StoragePath) -> int:
    """Accept the state that replaying an actor's stored calls produces here, even if it has diverged.

    Use this when the replayed state differs from the acknowledged one.

    The actor, or its pool, must not be running. Back up that actor or pool first, to keep the original calls.
    """
    from rayrdma.framework.persistence import backups

    _import_from_working_directory()
    backups.accept_replay(storage_path, name)
    typer.echo(f"{name!r} is now stored with the state that its replay produces here")
    return 0


def drop_coroutines(name: Name, storage_path: StoragePath) -> int:
    """Store an actor without its waiting calls and tasks, so that another Python or library can open it.

    This lists what it drops, and restarts periodic tasks. It fails if an acknowledged change would be lost.

    The actor must not be running. Back it up first, to keep its coroutines.
    """
    from rayrdma.framework.persistence import backups

    _import_from_working_directory()
    backups.drop_coroutines(storage_path, name)
    typer.echo(f"{name!r} is now stored without its waiting calls and tasks")
    return 0
