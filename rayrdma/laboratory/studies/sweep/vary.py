"""The axes of ``--vary``. Each is a parameter of the protocols, a setting of the links, or the duration."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from numbers import Integral, Real
from typing import Any

from rayrdma.laboratory.inputs.reference import parse_parameter
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.sites import Sites
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol

from .columns import DURATION, format_number
from .settings import Settings, read_duration
from .swept_protocol import SweptProtocol

PROTOCOL, LINKS, RUN = "protocol", "links", "run"
"""The owners of an axis. A name that two of them have is written as in ``links.loss``."""
LINK_SETTINGS = tuple(field.name for field in fields(Links))
OWN_OPTIONS = {"processes": "processes", "n": "processes", "fraction": "fraction", "seed": "seeds", "seeds": "seeds"}
OWN_OPTIONS |= {"topology": "topology", "degree": "degree"}
"""What a sweep varies through an option of its own."""
_GENERIC_PARAMETERS = frozenset(vars(Protocol))


@dataclass(frozen=True)
class Axis:
    """One axis of ``--vary``.

    Attributes:
        name: its name in the results. That is ``setting``, with ``owner`` in front only if it would be ambiguous.
        values: its values in the user's order, by their text. Equal values, such as ``1s`` and ``1000``, have one text.
    """

    name: str
    owner: str
    setting: str
    values: Mapping[str, Any]


def list_axes(vary: Mapping[str, Iterable[object]], protocols: Sequence[SweptProtocol]) -> list[Axis]:
    """Return the axes that some names stand for.

    Raises:
        UsageError: a name stands for nothing or is ambiguous, or a value is invalid.
    """
    axes: dict[str, Axis] = {}
    for written, given in vary.items():
        name, owner, setting = _identify(written, protocols)
        values = dict(_read(owner, setting, _as_text(written, value), protocols) for value in given)
        if not values:
            raise UsageError(f"the axis {written} has no values; list them, as in --vary {written}=1,2,3")
        if name in axes:
            raise UsageError(f"the axis {name} is given twice; list all its values at once")
        axes[name] = Axis(name, owner, setting, values)
    return [*axes.values()]


def apply_values(
    axes: Sequence[Axis], values: Mapping[str, str], settings: Settings
) -> tuple[Settings, tuple[str, ...]]:
    """Return the settings of a point with these values, and its protocol's parameters, such as ``k=2``."""
    if links := {axis.setting: axis.values[values[axis.name]] for axis in axes if axis.owner == LINKS}:
        settings = replace(settings, links=replace(settings.links or Links(), **links))
    for axis in axes:
        if axis.owner == RUN:
            settings = replace(settings, duration=axis.values[values[axis.name]])
    return settings, tuple(sorted(f"{axis.setting}={values[axis.name]}" for axis in axes if axis.owner == PROTOCOL))


def _identify(written: object, protocols: Sequence[SweptProtocol]) -> tuple[str, str, str]:
    """Return the name, the owner and the setting of an axis."""
    qualifier, _, setting = str(written).rpartition(".")
    has_it = {
        PROTOCOL: any(setting in protocol.parameters for protocol in protocols),
        LINKS: setting in LINK_SETTINGS,
        RUN: setting == DURATION,
    }
    owners = [owner for owner, has in has_it.items() if has]
    match [owner for owner in owners if qualifier in ("", owner)]:
        case [owner]:
            if owner == PROTOCOL:
                _check_parameter(setting, protocols)
            return f"{owner}.{setting}" if len(owners) > 1 else setting, owner, setting
        case [one, other]:
            raise UsageError(f"the axis {setting} is ambiguous; write {one}.{setting} or {other}.{setting}")
    if setting in OWN_OPTIONS:
        raise UsageError(f"the axis {written} has an option of its own; use --{OWN_OPTIONS[setting]}")
    known = [*_common_parameters(protocols), *LINK_SETTINGS, DURATION]
    raise UsageError(
        f"the axis {written!r} names no parameter of {' or '.join(each.name for each in protocols)} and no setting; "
        f"choose one of {', '.join(dict.fromkeys(known))}"
    )


def _common_parameters(protocols: Sequence[SweptProtocol]) -> list[str]:
    """Return the parameters that all protocols have, without mere descriptions, such as ``elects``."""
    names = [name for name in protocols[0].parameters if all(name in each.parameters for each in protocols)]
    has_clients = all(each.parameters.get("clients") for each in protocols)
    return [name for name in names if name not in _GENERIC_PARAMETERS or (name == "clients" and has_clients)]


def _check_parameter(name: str, protocols: Sequence[SweptProtocol]) -> None:
    for protocol in protocols:
        if name not in protocol.parameters:
            raise UsageError(f"{protocol.name} has no parameter {name!r} to vary; give it a sweep of its own")
        if f",{name}=" in protocol.reference.rpartition(":")[2]:
            raise UsageError(f"{protocol.reference} sets {name}, which is an axis; remove it from the protocol")


def _as_text(axis: object, value: object) -> str:
    """Return a value as the command line has it."""
    if hasattr(value, "dtype") and hasattr(value, "item") and not getattr(value, "ndim", 0):  # a scalar of NumPy
        value = value.item()
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, Real):
        return format_number(int(value) if isinstance(value, Integral) else float(value))
    if isinstance(value, str | os.PathLike) and (text := str(os.fspath(value))).isprintable() and text:
        return text
    raise UsageError(f"{value!r:.60} is no value for the axis {axis}; use numbers, truth values, text or paths")


def _read(owner: str, setting: str, text: str, protocols: Sequence[SweptProtocol]) -> tuple[str, Any]:
    """Return the one text that a value has in the results, and the value."""
    if owner == RUN:
        value: Any = read_duration(text)
    elif owner == LINKS:
        settings: dict[str, Any] = {setting: text}
        value = getattr(Links(**settings), setting)
    elif "," in text or ":" in text:  # these would end the parameter in a command or a replay file
        raise UsageError(f"the value {text!r} of {setting} is invalid; use one without commas and colons")
    else:
        values = [parse_parameter(setting, text, protocol.parameters[setting]) for protocol in protocols]
        value = text if any(isinstance(each, str) for each in values) else values[0]
    return value.source if isinstance(value, Sites) else _as_text(setting, value), value
