"""The built-in Byzantine behaviours, and the lookup of a behaviour by its name or its file."""

from __future__ import annotations

import inspect
from pathlib import Path

from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.user_files import load_file
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.protocols import PROTOCOLS

from .cheap_quorum import CHEAP_QUORUM_ATTACKS
from .disks import OverwritesBlocks
from .earlier import EARLIER_BEHAVIOURS
from .generic import GENERIC, UNSEARCHED_BEHAVIOURS
from .graph import GRAPH_ATTACKS
from .preferential import INPUT_ATTACKS
from .robust_backup import BOOK_ATTACKS
from .transmission import TRANSMISSION_ATTACKS
from .twins import Twins
from .voting import VOTING
from .worlds import TwoWorlds

SEARCHED_BEHAVIOURS: tuple[type[Behaviour], ...] = (
    *GENERIC,
    *VOTING,
    *CHEAP_QUORUM_ATTACKS,
    *BOOK_ATTACKS,
    *TRANSMISSION_ATTACKS,
    *INPUT_ATTACKS,
    TwoWorlds,
    OverwritesBlocks,
    *GRAPH_ATTACKS,
)

BEHAVIOURS: dict[str, type[Behaviour]] = {
    behaviour.name: behaviour for behaviour in (*SEARCHED_BEHAVIOURS, *UNSEARCHED_BEHAVIOURS)
} | {Twins.name: Twins}
"""All built-in behaviours by command-line name.

`Twins` is not in `SEARCHED_BEHAVIOURS`, because only the explorer's view-by-view search tries it.
"""

_UP_TO_0_4 = {behaviour.name: reference for reference, behaviour in EARLIER_BEHAVIOURS.items()}
RENAMED_BEHAVIOURS = (
    _UP_TO_0_4 | {"mutate": _UP_TO_0_4["add-mutated"], "equivocate": _UP_TO_0_4["equivocate-in-bits"]},
    _UP_TO_0_4,
)
"""For each earlier period, the names whose meaning has changed since, mapped to the behaviours that they meant.

Replay files written in those periods need these mappings.
"""


def attacks_on(protocol: type[Protocol]) -> tuple[type[Behaviour], ...]:
    """Return the behaviours that schedule searches try against a protocol."""
    return tuple(
        candidate
        for candidate in SEARCHED_BEHAVIOURS
        if not candidate.attacks or issubclass(protocol, candidate.attacks)
    )


def find_behaviour(name: str) -> type[Behaviour]:
    """Return the built-in behaviour with this name.

    Raises:
        UsageError: the name is unknown. The message lists the valid names.
    """
    if name in EARLIER_BEHAVIOURS:  # only a replay asks for these, so the error does not list them
        return EARLIER_BEHAVIOURS[name]
    if name not in BEHAVIOURS:
        raise UsageError(f"there is no behaviour {name!r}; choose one of {', '.join(BEHAVIOURS)}")
    return BEHAVIOURS[name]


def resolve_behaviour(reference: str) -> type[Behaviour]:
    """Return the Byzantine behaviour class that ``reference`` names.

    Raises:
        UsageError: no such behaviour exists, or the class is not a valid behaviour.
        ProtocolError: importing the user's file raised an exception.
    """
    path, colon, name = reference.rpartition(":")
    if not colon:
        return find_behaviour(reference)
    found = getattr(load_file(Path(path)), name, None)
    if not isinstance(found, type) or not issubclass(found, Behaviour) or inspect.isabstract(found):
        raise UsageError(
            f"{name!r} in {path} is not a behaviour; subclass rayrdma.Behaviour and define 'async def run'"
        )
    if not isinstance(getattr(found, "name", None), str):
        raise UsageError(f"{name} needs a name for its results; add a class attribute: name = 'my-attack'")
    return found


def attacked_protocol_names(behaviour: type[Behaviour]) -> list[str]:
    """Return the names of the protocols that a behaviour attacks.

    A base class without a name is represented by its named subclasses.
    """
    protocols = (*behaviour.attacks, *PROTOCOLS.values())
    named = {each.name: None for each in protocols if hasattr(each, "name") and issubclass(each, behaviour.attacks)}
    return [*named] or [each.__name__ for each in behaviour.attacks]


def check_behaviour_fits(behaviour: type[Behaviour], protocol: type[Protocol]) -> None:
    """Raise UsageError if ``behaviour`` was not written for ``protocol``."""
    if behaviour.attacks and not issubclass(protocol, behaviour.attacks):
        others = (
            name
            for name, candidate in BEHAVIOURS.items()
            if not candidate.attacks or issubclass(protocol, candidate.attacks)
        )
        raise UsageError(
            f"{behaviour.name!r} is an attack on {', '.join(attacked_protocol_names(behaviour))}, "
            f"not on {protocol.name}; choose one of {', '.join(others)}"
        )
