"""Names of protocols and behaviours: a built-in one, or ``path/to/file.py:ClassName`` in the user's own file.

``my.py:Quorums,f=2`` is the same protocol with another value of its class attribute ``f``.
"""

from __future__ import annotations

import copyreg
import hashlib
import importlib.util
import inspect
import sys
from abc import ABCMeta
from collections.abc import Iterable, Sequence
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import cast

import msgspec

from rayrdma.faults.behaviour import Behaviour
from rayrdma.faults.byzantine import BEHAVIOURS, find_behaviour
from rayrdma.faults.plan import Byzantine
from rayrdma.inputs.text import expect_text
from rayrdma.model.errors import ProtocolError, UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record
from rayrdma.model.tasks import describe
from rayrdma.protocols import NAMED, PROTOCOLS
from rayrdma.replication.harness.reconfiguration import MovingLog
from rayrdma.replication.harness.replicated_log import ReplicatedLog

LOGS: dict[str, type[Protocol]] = {log.name: log for log in (ReplicatedLog, MovingLog)}
"""Agreement that goes on, by name."""


def resolve(reference: str) -> type[Protocol]:
    """The protocol that ``reference`` names.

    Raises:
        UsageError: there is none; the message says what there is.
        ProtocolError: the file itself raises.
    """
    path, colon, name = reference.rpartition(":")
    name, *parameters = name.split(",")
    if not colon:
        if name.endswith(".py"):
            raise UsageError(f"name the class in {name} too, as in {name}:MyProtocol")
        known = NAMED | LOGS
        if name not in known:
            raise UsageError(f"there is no protocol {name!r}; choose one of {', '.join(PROTOCOLS | LOGS)}")
        if parameters:
            raise UsageError(f"{name} has no parameters; only a protocol in a file of your own may have some")
        return known[name]
    found: object = _load(Path(path))
    for part in name.split("."):
        found = getattr(found, part, None)
    if found is None:
        own = [name for name, value in vars(_load(Path(path))).items() if _is_protocol(value)]
        raise UsageError(f"there is no class {name!r} in {path}; its protocols are: {', '.join(own) or 'none'}")
    return _with_parameters(check_protocol(found), tuple(parameters))


@cache
def _with_parameters(protocol: type[Protocol], parameters: Sequence[str]) -> type[Protocol]:
    """The same with other values of class attributes, each as ``f=2``."""
    known = {name: value for name, value in inspect.getmembers_static(protocol) if _is_parameter(name, value)}
    values = {}
    for parameter in parameters:
        name, _, text = parameter.partition("=")
        if name not in known:
            raise UsageError(f"{protocol.name} has no parameter {name!r}; it has: {', '.join(known) or 'none'}")
        usual = known[name]
        try:
            values[name] = text if isinstance(usual, str) else msgspec.json.decode(text, type=type(usual))
        except ValueError as error:
            like = msgspec.json.encode(usual).decode()
            raise UsageError(f"{parameter!r} makes no sense; say it as in {name}={like}") from error
    if not values:
        return protocol
    behind = "".join(f",{parameter}" for parameter in parameters)
    named = {"name": protocol.name + behind, "__module__": protocol.__module__}
    return cast("type[Protocol]", _WithParameters(protocol.__qualname__ + behind, (protocol,), values | named))


class _WithParameters(ABCMeta):
    """Of classes that no module holds: another process makes them anew."""


copyreg.pickle(_WithParameters, lambda protocol: (resolve, (refer(protocol),)))  # type: ignore


def _is_parameter(name: str, value: object) -> bool:
    return type(value) in (bool, int, float, str) and not name.startswith("_") and name != "name"


def resolve_behaviour(reference: str) -> type[Behaviour]:
    """The behaviour that ``reference`` names.

    Raises:
        UsageError: there is none; the message says what there is.
        ProtocolError: the file itself raises.
    """
    path, colon, name = reference.rpartition(":")
    if not colon:
        return find_behaviour(reference)
    found = getattr(_load(Path(path)), name, None)
    if not isinstance(found, type) or not issubclass(found, Behaviour) or inspect.isabstract(found):
        raise UsageError(
            f"{name!r} in {path} is no behaviour; derive a class from rayrdma.Behaviour, with 'async def run'"
        )
    if not isinstance(getattr(found, "name", None), str):
        raise UsageError(f"{name} needs a name for its results, as in: name = 'my-attack'")
    return found


def parse_byzantine(text: str) -> list[Byzantine]:
    """``p2:equivocate,p0:file.py:MyAttack`` as faults.

    Raises:
        UsageError: a part of it names no process or no behaviour.
    """
    faults = []
    for part in filter(None, (part.strip() for part in text.split(","))):
        party, colon, reference = part.partition(":")
        if party[:1] == "m":
            raise UsageError(f"{part!r}: a memory is never Byzantine in this model; it can crash (--crash {party}@0)")
        if not colon or party[:1] != "p" or not party[1:].isdecimal():
            raise UsageError(f"{part!r} is no Byzantine process; write p2:equivocate (process 2 equivocates)")
        faults.append(Byzantine(int(party[1:]), resolve_behaviour(reference)))
    return faults


def refer(named: type[Protocol] | type[Behaviour]) -> str:
    """The reference that finds a class again, as long as its file is there."""
    if (NAMED | LOGS).get(named.name) is named or BEHAVIOURS.get(named.name) is named:
        return named.name
    try:
        file = inspect.getfile(named)
    except (TypeError, OSError):  # typed in at a prompt
        file = named.__module__
    return f"{file}:{named.__qualname__}"


def check_protocol(protocol: object) -> type[Protocol]:
    """``protocol``, if an engine can run it.

    Raises:
        UsageError: it is no protocol, or lacks something.
    """
    if not isinstance(protocol, type) or not issubclass(protocol, Protocol):
        raise UsageError(f"{_name(protocol)} is no protocol; derive a class from rayrdma.Protocol")
    if inspect.isabstract(protocol):
        raise UsageError(f"{_name(protocol)} is no whole protocol: it lacks 'async def propose(self, value)'")
    if not inspect.iscoroutinefunction(protocol.propose):
        raise UsageError(f"{_name(protocol)}.propose has to wait for others: write 'async def propose(self, value)'")
    if not isinstance(getattr(protocol, "name", None), str):
        raise UsageError(f"{_name(protocol)} needs a name for its results, as in: name = 'my-protocol'")
    if not isinstance(protocol.messages, Iterable):
        raise UsageError(f"messages of {_name(protocol)} is no tuple of classes; write: messages = (Ask,)")
    for kind in protocol.messages:
        if not isinstance(kind, type) or not issubclass(kind, Record):
            raise UsageError(
                f"{_name(kind)} is no message; derive it from rayrdma.Record: class Ask(Record, frozen=True)"
            )
    checks = getattr(protocol, "checks", ())
    if not isinstance(checks, list | tuple) or not all(
        callable(check) and hasattr(check, "__name__") for check in checks
    ):
        raise UsageError(f"checks of {_name(protocol)} is no tuple of functions; write: checks = (my_check,)")
    return protocol


def _load(path: Path) -> ModuleType:
    """The module in a file, executed once."""
    path = path.resolve()
    expect_text(str(path), "the path")  # results and replay files name it
    # The name must not be that of another module, and stays the same for the same file.
    name = f"{path.stem}_{hashlib.sha256(str(path).encode()).hexdigest()[:8]}"
    if name in sys.modules:
        return sys.modules[name]
    if not path.is_file():
        raise UsageError(f"there is no file {path} to take a protocol from")
    spec = importlib.util.spec_from_file_location(name, path)
    if spec is None or spec.loader is None:
        raise UsageError(f"{path} is no Python file; a protocol is named as path/to/file.py:ClassName")
    try:
        importlib.util.decode_source(path.read_bytes())
    except OSError as error:
        raise UsageError(f"can not read {path}: {error.strerror}") from error
    except (SyntaxError, UnicodeDecodeError) as error:  # SyntaxError: of a line that names an encoding
        raise UsageError(f"{path} is no Python source in UTF-8, nor does it name another encoding: {error}") from error
    if str(path.parent) not in sys.path:
        sys.path.append(str(path.parent))  # it may import the files beside it
    # They may import it, too: there must not be two of each of its classes.
    imported = sys.modules.get(path.stem)
    if getattr(imported, "__file__", None) == str(path):
        return sys.modules.setdefault(name, sys.modules[path.stem])
    names = {name} if imported is not None or _is_imported_as(path.stem) != path else {name, path.stem}
    module = importlib.util.module_from_spec(spec)
    sys.modules.update(dict.fromkeys(names, module))  # before it runs: its classes look up their annotations there
    try:
        spec.loader.exec_module(module)
    except (Exception, SystemExit) as error:
        for name in names:
            del sys.modules[name]
        raise ProtocolError(f"{path} can not be loaded: {describe(error)}") from error
    return module


def _is_imported_as(name: str) -> Path | None:
    """The file that ``import name`` would run."""
    found = importlib.util.find_spec(name) if name.isidentifier() else None
    return Path(found.origin) if found is not None and found.origin is not None else None


def _is_protocol(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, Protocol) and not inspect.isabstract(value)


def _name(protocol: object) -> str:
    return getattr(protocol, "__qualname__", repr(protocol))
