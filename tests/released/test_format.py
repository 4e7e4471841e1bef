"""Processes of two versions of this package with the same FORMAT share objects: what they share has not changed."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import is_dataclass
from hashlib import blake2b
from importlib import import_module
from inspect import signature
from pkgutil import walk_packages
from random import Random
from types import FunctionType
from typing import Any

import msgspec
import pytest
from ray.actor import ActorClass

from rayrdma import framework, now
from rayrdma.framework.core.consensus.entries import Batch, Command, MemorySet, Open
from rayrdma.framework.core.consensus.interface import Call, Moment
from rayrdma.framework.core.consensus.sessions import Opened, Sessions
from rayrdma.framework.core.serde.calls import Raised, pack
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.primitives.base import Primitive
from rayrdma.transports.shm import words
from rayrdma.version import CONTENT, FORMAT

GIVEN: dict[str, list[Any]] = {
    "Any": [None, 1, "a"],
    "bool": [False, True],
    "dict[Any, Any]": [{}, {"a": 1}, {1: "b", "a": 2}],
    "float": [0.5, 2.0, 60.0],
    "int": [0, 1, 2, 3],
    "list[Any]": [[], ["x"], [1, 2]],
    "list[int] | None": [None, [1], [1, 2]],
    "str": ["a", "b", "c"],
    "tuple[Any, Any]": [("a", 1), (1, "b")],
}
"""Arguments by the types of parameters."""
RELEASED_CONTENT = {4: "42ab88e7473895bc", 5: "8ac81ec986eb5039", 6: "62c7a27877da8305", 7: "bf86c8859d6e51ad"}
"""The `CONTENT` of each released `FORMAT`: those of b1d32aa9, 1556f0b7, 8423f0c3 and 8daa4824."""
STORED = ".journal", ".backups", ".earlier.rules"
"""Modules of what only files have, which say their version themselves, and of the rules, which are never sent."""
NOT_SHARED = "rayrdma.framework.storage", "rayrdma.framework.ui", "rayrdma.framework.earlier.snapshot_folder"
"""Modules whose records reach no other process of a cluster."""


def messages() -> Iterator[str]:
    """The fields of all that may be sent or kept, and the methods of actors."""
    for package in framework, import_module("rayrdma.transports.blobs"):
        for found in walk_packages(package.__path__, f"{package.__name__}."):
            if found.name.startswith(NOT_SHARED):
                continue
            for name, kind in vars(import_module(found.name)).items():
                if str(getattr(kind, "__module__", "")).endswith(STORED):
                    continue
                if isinstance(kind, ActorClass):
                    methods = functions(kind.__ray_metadata__.modified_class)
                    yield f"{name} {[(called, *signature(method).parameters) for called, method in methods]}"
                elif isinstance(kind, type) and issubclass(kind, msgspec.Struct):
                    yield f"{name} {kind.__struct_config__.tag} {kind.__annotations__}"
                elif isinstance(kind, type) and is_dataclass(kind):
                    yield f"{name} {kind.__annotations__}"


def functions(kind: type) -> list[tuple[str, FunctionType]]:
    """The public methods of a class."""
    members = ((name, getattr(kind, name)) for name in dir(kind) if not name.startswith("_"))
    return [(name, member) for name, member in members if isinstance(member, FunctionType)]


def states(kind: type[Primitive]) -> set[type]:
    """The classes of ready-made objects that replicas have."""
    subclasses = [each for each in kind.__subclasses__() if each.__module__.startswith(framework.__name__)]
    return {state for each in subclasses for state in (*states(each), each._replicated)}


def arguments(function: Any, random: Random) -> list[Any]:
    return [random.choice(GIVEN[p.annotation]) for p in signature(function).parameters.values() if p.name != "self"]


def effects(kind: type) -> Iterator[int]:
    """What some commands do to an object, and what the log makes of some that come twice, late or never."""
    random = Random(kind.__name__)
    value = kind(*(initial := [argument or 1 for argument in arguments(kind, random)]))
    methods = functions(kind)
    calls: list[Call] = []
    for place in range(500):
        name, method = random.choice(methods)
        calls.append((name, pack(arguments(method, random)), Moment(place * 10**9, place)))
    machine = ActorMachine(value)
    for call in calls:
        result = load(machine.call(*call))
        yield digest((result.text.partition(":")[0] if isinstance(result, Raised) else result, machine.value))
    machine = ActorMachine(kind(*initial))
    sessions, opened = Sessions(machine, 2, MemorySet(0, (0,)), cache_bytes=100, eviction_slots=3), [0]
    for slot, (name, packed, _) in enumerate(calls, 1):
        command = Command(random.choice(opened[-3:]), random.randrange(1, 4), 1, name, packed)
        answers = sessions.apply(slot, Batch(slot, 0, (Open(random.randrange(9)), command)))
        opened += [answer.session for answer in answers if isinstance(answer, Opened)]
        yield sessions.digest()


def test_what_versions_with_one_format_share_is_as_it_was(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(now.__globals__, "time", lambda: 0.0)
    sent = sorted(set(messages()))  # which imports all that there is
    layout = {name: value for name, value in vars(words).items() if name.isupper()}
    done = sorted((kind.__name__, *effects(kind)) for kind in states(Primitive))
    content = blake2b(repr((sent, layout, done)).encode(), digest_size=8).hexdigest()
    assert content == CONTENT, (
        "what processes of an object send each other, keep in shared memory, or do with a command has changed: set "
        f"CONTENT in rayrdma/version.py to {content!r}, and raise FORMAT there if a release has {FORMAT}"
    )


def test_a_released_format_keeps_its_content() -> None:
    assert RELEASED_CONTENT.get(FORMAT, CONTENT) == CONTENT, f"a release has format {FORMAT}, so raise FORMAT too"
