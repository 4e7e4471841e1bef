"""Objects in a folder or bucket, for who has no Ray."""

from __future__ import annotations

import time
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Console

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.results.terminal import grid

from .options import AsJson
from .working import put

if TYPE_CHECKING:
    from rayrdma.actors.objects.persistence.backups import StoredObject

VARIABLE = "RAYRDMA_STORAGE_PATH"
ROWS = 200
"""So many objects are shown, and all that are damaged."""
StoragePath = Annotated[str, typer.Option(envvar=VARIABLE, help="The folder or bucket.")]
Name = Annotated[str, typer.Argument(help="Of an object, as `rayrdma ls` shows it.")]


def ls(
    path: Annotated[str, typer.Argument(envvar=VARIABLE, help="The storage path: a folder or a bucket.")],
    as_json: AsJson = False,
    check: Annotated[bool, typer.Option("--check", help="Exit with code 69 if an actor cannot be opened.")] = False,
) -> int:
    """List the actors in a folder or bucket, and report each one that cannot be opened here.

    This replays the stored calls, so it runs the actors' code. Like backup, restore and accept-replay, it needs no Ray.
    """
    from rayrdma.actors.objects.persistence.backups import stored_objects  # it takes a while
    from rayrdma.storage.paths import without_keys

    def show(console: Console, found: list[StoredObject]) -> None:
        if not found:
            console.print(f"no object is stored in {without_keys(path)}")
            return
        table = grid("object", "class", "last alive")
        table.columns[0].overflow = "fold"  # to be copied from here
        for stored in found[:ROWS] + [stored for stored in found[ROWS:] if stored.trouble]:
            seen = f"{time.strftime('%F %T', time.localtime(stored.seen))} on {stored.host}" if stored.seen else ""
            name = stored.name if stored.name.isprintable() else repr(stored.name)
            table.add_row(name, stored.kind, stored.trouble or seen)
        console.print(table)
        if len(found) > ROWS:
            console.print(f"there are {len(found):,} in all; --json has each")

    put(found := stored_objects(path), as_json, show)
    return EnvironmentProblem.exit_code if check and any(stored.trouble for stored in found) else 0


def backup(
    name: Name,
    file: Annotated[Path, typer.Argument(help="To write.")],
    storage_path: StoragePath,
    at: Annotated[
        str | None,
        typer.Option(help="As it was then, if keep= has kept that: 2026-12-24T18:00, by this machine's clock."),
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Replace a file that is there already.")] = False,
) -> int:
    """Copy a stored object to a file, also while it is in use."""
    from rayrdma.actors.objects.persistence.backups import back_up

    try:
        then = None if at is None else datetime.fromisoformat(at).timestamp()
    except ValueError as error:
        raise UsageError(f"--at {at} is no time; write it as in 2026-12-24T18:00") from error
    back_up(storage_path, name, file, then, force)
    return 0


def restore(
    file: Annotated[Path, typer.Argument(help="That `rayrdma backup` has written.", exists=True, dir_okay=False)],
    name: Name,
    storage_path: StoragePath,
    replace: Annotated[
        bool, typer.Option("--replace", help="Also if there is such an object. It must not run.")
    ] = False,
) -> int:
    """Store what is in a backup. The next cluster that asks for an object of that name goes on with it."""
    from rayrdma.actors.objects.persistence import backups

    backups.restore(storage_path, name, file, replace)
    return 0


def accept_replay(name: Name, storage_path: StoragePath) -> int:
    """Keep the state that replaying an actor's stored calls gives here, although it differs from the acknowledged one.

    The actor, or its pool, must not be running. Back up that actor or pool first, to keep the original calls.
    """
    from rayrdma.actors.objects.persistence import replay_acceptance

    replay_acceptance.accept_replay(storage_path, name)
    typer.echo(f"{name!r} is stored with the state that its replay gives here")
    return 0
