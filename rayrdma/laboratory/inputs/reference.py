"""Resolves references to protocols and Byzantine behaviours: a built-in name, or ``path/to/file.py:ClassName``.

A protocol reference may override class attributes: ``my.py:Quorums,f=2`` is ``Quorums`` with ``f`` set to 2.
"""

from __future__ import annotations

import copyreg
import difflib
import inspect
from abc import ABCMeta
from collections.abc import Iterable, Sequence
from functools import cache
from pathlib import Path
from typing import cast

import msgspec

from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine import BEHAVIOURS, resolve_behaviour
from rayrdma.laboratory.faults.byzantine.earlier import EARLIER_BEHAVIOURS
from rayrdma.laboratory.faults.plan import Byzantine
from rayrdma.laboratory.log_harness.reconfiguration import MovingLog
from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.laboratory.user_files import load_file
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record
from rayrdma.protocols import NAMED, PROTOCOLS

LOGS: dict[str, type[Protocol]] = {log.name: log for log in (ReplicatedLog, MovingLog)}
"""The built-in replicated logs (protocols that decide a sequence of slots), by name."""


def resolve(reference: str) -> type[Protocol]:
    """Return the protocol class that ``reference`` names.

    Raises:
        UsageError: no such protocol exists. The message lists the available ones.
        ProtocolError: importing the user's file raised an exception.
    """
    path, colon, name = reference.rpartition(":")
    name, *parameters = name.split(",")
    if not colon:
        if name.endswith(".py"):
            raise UsageError(f"{name} is a file, not a protocol; add the class name, as in {name}:MyProtocol")
        known = NAMED | LOGS
        if name not in known:
            raise UsageError(f"there is no protocol {name!r}; choose one of {', '.join(PROTOCOLS | LOGS)}")
        if parameters:
            raise UsageError(f"{name} has no parameters; only a protocol in your own file can take parameters")
        return known[name]
    found: object = load_file(Path(path))
    for part in name.split("."):
        found = getattr(found, part, None)
    if found is None:
        own = [name for name, value in vars(load_file(Path(path))).items() if _is_protocol(value)]
        raise UsageError(f"there is no class {name!r} in {path}; its protocols are: {', '.join(own) or 'none'}")
    return with_parameters(check_protocol(found), tuple(parameters))


@cache
def with_parameters(protocol: type[Protocol], parameters: Sequence[str]) -> type[Protocol]:
    """Return a subclass of ``protocol`` with overridden class attributes. Each parameter has the form ``f=2``."""
    known = parameters_of(protocol)
    values = {}
    for parameter in parameters:
        name, _, text = parameter.partition("=")
        if name not in known:
            raise UsageError(
                f"{protocol.name} has no parameter {name!r}; its parameters are: {', '.join(known) or 'none'}"
            )
        values[name] = parse_parameter(name, text, known[name])
    if not values:
        return protocol
    suffix = "".join(f",{parameter}" for parameter in parameters)
    named = {"name": protocol.name + suffix, "__module__": protocol.__module__}
    return cast("type[Protocol]", _WithParameters(protocol.__qualname__ + suffix, (protocol,), values | named))


def parameters_of(protocol: type[Protocol]) -> dict[str, object]:
    """Return the class attributes that a reference can override, with their values."""
    return {name: value for name, value in inspect.getmembers_static(protocol) if _is_parameter(name, value)}


def parse_parameter(name: str, text: str, default: object) -> object:
    """Return the value of a parameter, which has the type of its default, or raise UsageError."""
    try:
        return text if isinstance(default, str) else msgspec.json.decode(text, type=type(default))
    except ValueError as error:
        example = "true or false" if isinstance(default, bool) else msgspec.json.encode(default).decode()
        raise UsageError(f"{f'{name}={text}'!r} has an invalid value; use the form {name}={example}") from error


class _WithParameters(ABCMeta):
    """The metaclass of protocols with overridden parameters.

    These classes belong to no module, so they are pickled as their reference and rebuilt in the receiving process.
    """


copyreg.pickle(_WithParameters, lambda protocol: (resolve, (reference_to(protocol),)))  # type: ignore


def _is_parameter(name: str, value: object) -> bool:
    return type(value) in (bool, int, float, str) and not name.startswith("_") and name != "name"


def parse_byzantine(text: str) -> list[Byzantine]:
    """Parse the value of ``--byzantine``, such as ``p2:equivocate,p0:file.py:MyAttack``, into faults.

    Raises:
        UsageError: an item does not name a process and a behaviour.
    """
    faults = []
    for part in filter(None, (part.strip() for part in text.split(","))):
        party, colon, reference = part.partition(":")
        if party[:1] == "m":
            raise UsageError(f"{part!r}: a memory is never Byzantine in this model; it can crash (--crash {party}@0)")
        if not colon or party[:1] != "p" or not party[1:].isdecimal():
            raise UsageError(
                f"{part!r} does not specify a Byzantine process; write p2:equivocate (process 2 equivocates)"
            )
        faults.append(Byzantine(int(party[1:]), resolve_behaviour(reference)))
    return faults


def reference_to(named: type[Protocol] | type[Behaviour]) -> str:
    """Return the reference string that resolves to this class, for as long as the class's file exists."""
    if (NAMED | LOGS).get(named.name) is named or BEHAVIOURS.get(named.name) is named:
        return named.name
    if named in EARLIER_BEHAVIOURS.values():  # a replay finds the earlier meaning of the name again
        return named.name
    try:
        file = inspect.getfile(named)
    except (TypeError, OSError):  # the class has no source file, as when it was defined in a REPL
        file = named.__module__
    return f"{file}:{named.__qualname__}"


def check_protocol(protocol: object) -> type[Protocol]:
    """Validate that an engine can run ``protocol``, and return it.

    Raises:
        UsageError: ``protocol`` is not a `Protocol` subclass, or a required member is missing or invalid.
    """
    if not isinstance(protocol, type) or not issubclass(protocol, Protocol):
        raise UsageError(f"{_name(protocol)} is not a protocol; subclass rayrdma.Protocol")
    if inspect.isabstract(protocol):
        method = "serve(self)" if "serve" in protocol.__abstractmethods__ else "propose(self, value)"
        raise UsageError(f"{_name(protocol)} is an incomplete protocol; define 'async def {method}'")
    if not inspect.iscoroutinefunction(protocol.propose):
        raise UsageError(f"{_name(protocol)}.propose must be a coroutine; write 'async def propose(self, value)'")
    if not isinstance(getattr(protocol, "name", None), str):
        raise UsageError(f"{_name(protocol)} needs a name for its results; add a class attribute: name = 'my-protocol'")
    if not isinstance(protocol.messages, Iterable):
        raise UsageError(f"{_name(protocol)}.messages is not a tuple of classes; write: messages = (Ask,)")
    for message in protocol.messages:
        if not isinstance(message, type) or not issubclass(message, Record):
            raise UsageError(
                f"{_name(message)} is not a message class; subclass rayrdma.Record: class Ask(Record, frozen=True)"
            )
    if not _are_checks(getattr(protocol, "checks", ())):
        raise UsageError(f"{_name(protocol)}.checks is not a tuple of functions; write: checks = (my_check,)")
    if not _are_checks(protocol.metrics):
        raise UsageError(f"{_name(protocol)}.metrics is not a tuple of functions; write: metrics = (my_metric,)")
    if not _are_checks(protocol.problem):
        raise UsageError(
            f"{_name(protocol)}.problem is not a tuple of functions; "
            "write: problem = (my_check,), or problem = rayrdma.k_set_agreement(2)"
        )
    return protocol


def refuse_misnamed_checks(protocol: type[Protocol]) -> None:
    """Raise UsageError if a protocol lists checks under a name such as ``check``, where they would never run."""
    used = *protocol.problem, *getattr(protocol, "checks", ())
    for name, value in inspect.getmembers_static(protocol):
        # A function without ``self`` is no method.
        is_single = inspect.isfunction(value) and value.__code__.co_argcount == 1
        listed = (value,) if is_single and value.__code__.co_varnames[0] != "self" else value
        if name.startswith("_") or not _are_checks(listed) or all(each in used for each in listed):
            continue
        if meant := difflib.get_close_matches(name.lower(), ("checks", "problem"), 1, 0.8):
            raise UsageError(f"{_name(protocol)}.{name} would never be checked; write: {meant[0]} = (my_check,)")


def _are_checks(checks: object) -> bool:
    return isinstance(checks, list | tuple) and all(callable(each) and hasattr(each, "__name__") for each in checks)


def _is_protocol(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, Protocol) and not inspect.isabstract(value)


def _name(protocol: object) -> str:
    return getattr(protocol, "__qualname__", repr(protocol))
