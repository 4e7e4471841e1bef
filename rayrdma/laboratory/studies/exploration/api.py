"""`rayrdma.explore`: the options of a random search that are public."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.simulator.explore.draw import EXPLORED_FAULT_KINDS
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol

from . import exploration

if TYPE_CHECKING:
    from rayrdma.clusters.topology import Topology


def explore(
    protocol: str | type[Protocol],
    budget: str | int = "60s",
    *,
    topology: Topology | None = None,
    processes: int | None = None,
    memories: int | None = None,
    faults: Sequence[str] = EXPLORED_FAULT_KINDS,
    byzantine: Sequence[str | type[Behaviour]] = (),
    seed: int = 0,
    max_events: int | None = None,
    links: Links | None = None,
    storage: Path | str | None = None,
) -> exploration.Exploration:
    """Simulate a protocol under one random schedule after another, until a check fails or the budget is spent.

    The search runs in the calling process. The command ``rayrdma explore`` also uses other cores, or a cluster.

    Args:
        protocol: a built-in name, ``path/to/file.py:ClassName``, or a `Protocol` subclass.
        budget: a duration such as ``"60s"``, or a number of schedules.
        topology, processes, memories: the system, as in `ScalingConfig`. As many of its processes fail as the protocol
            tolerates. If all three are None, each run has a small system, in which at most one process fails.
        faults: the kinds of faults that may be injected.
        byzantine: the behaviours of Byzantine processes, as classes or names. If empty, all built-in ones.
        seed: the seed of the first schedule.
        max_events: the number of events at which a run is cut short. If None, it grows with the system.
        links: with any ``loss``, the search loses messages, and with ``ordered`` it keeps each pair's in order. It
            chooses the delays itself.
        storage: the directory in which to create a run folder for a violation. If None, nothing is written.
    Raises:
        UsageError: an argument is invalid.
        ProtocolError: the protocol is not deterministic, or one of its checks raised an exception.
    """
    for name, items in (("faults", faults), ("byzantine", byzantine)):
        if not isinstance(items, list | tuple):
            raise UsageError(f"{name}={items!r} is invalid; pass a list")
    if not isinstance(seed, int):
        raise UsageError(f"seed={seed!r} is invalid; pass an integer")
    return exploration.explore(
        protocol,
        str(budget),
        topology=topology,
        processes=processes,
        memories=memories,
        max_events=max_events,
        links=links,
        faults=faults,
        byzantine=byzantine,
        seed=seed,
        jobs=1,
        storage=storage,
    )
