"""The built-in Byzantine behaviours, and their lookup by name."""

from __future__ import annotations

from rayrdma.faults.behaviour import Behaviour
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.protocols import PROTOCOLS

from .cheap_quorum import ON_CHEAP_QUORUM
from .disks import OverwritesBlocks
from .generic import GENERIC, ON_REQUEST
from .preferential import ON_INPUTS
from .robust_backup import ON_BOOKS
from .transmission import ON_TRANSMISSIONS
from .twins import Twins
from .voting import VOTING
from .worlds import TwoWorlds

TRIED: tuple[type[Behaviour], ...] = (
    *GENERIC,
    *VOTING,
    *ON_CHEAP_QUORUM,
    *ON_BOOKS,
    *ON_TRANSMISSIONS,
    *ON_INPUTS,
    TwoWorlds,
    OverwritesBlocks,
)

BEHAVIOURS: dict[str, type[Behaviour]] = {behaviour.name: behaviour for behaviour in (*TRIED, *ON_REQUEST)} | {
    Twins.name: Twins
}
"""All built-in behaviours by command-line name. Only the view-by-view search tries `Twins`."""

RENAMED = {"mutate": "add-mutated", "equivocate": "equivocate-in-bits"}
"""Maps names to the current names of the behaviours that they meant in some earlier versions.

Replay files written by those versions need this mapping.
"""


def attacks_on(protocol: type[Protocol]) -> tuple[type[Behaviour], ...]:
    """Return the behaviours that schedule searches try against a protocol."""
    return tuple(candidate for candidate in TRIED if not candidate.attacks or issubclass(protocol, candidate.attacks))


def find_behaviour(name: str) -> type[Behaviour]:
    """Return the built-in behaviour with this name.

    Raises:
        UsageError: the name is unknown. The message lists the valid names.
    """
    if name not in BEHAVIOURS:
        raise UsageError(f"there is no behaviour {name!r}; choose one of {', '.join(BEHAVIOURS)}")
    return BEHAVIOURS[name]


def made_for(behaviour: type[Behaviour]) -> list[str]:
    """Return the names of the protocols that a behaviour attacks.

    A base class without a name is represented by its named subclasses.
    """
    protocols = (*behaviour.attacks, *PROTOCOLS.values())
    named = {each.name: None for each in protocols if hasattr(each, "name") and issubclass(each, behaviour.attacks)}
    return [*named] or [each.__name__ for each in behaviour.attacks]


def fits(behaviour: type[Behaviour], protocol: type[Protocol]) -> None:
    """Raise UsageError if ``behaviour`` was not written for ``protocol``."""
    if behaviour.attacks and not issubclass(protocol, behaviour.attacks):
        others = (
            name
            for name, candidate in BEHAVIOURS.items()
            if not candidate.attacks or issubclass(protocol, candidate.attacks)
        )
        raise UsageError(
            f"{behaviour.name!r} is an attack on {', '.join(made_for(behaviour))}, not on {protocol.name}; "
            f"choose one of {', '.join(others)}"
        )
