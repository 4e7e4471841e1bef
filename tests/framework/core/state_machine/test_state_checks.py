"""A state that cannot be copied to other replicas is rejected, and the error names the attribute."""

from __future__ import annotations

import threading
from collections import defaultdict
from pathlib import Path
from typing import Any, ClassVar

import pytest

from rayrdma.framework.core.consensus.interface import REFUSE
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.watch.hook import ProfileHook
from rayrdma.model.errors import UsageError
from tests.framework.core.pool_members import LedActor
from tests.framework.core.state_machine.test_actor_machine import Account, call
from tests.framework.core.states import TOO_DEEP


class Holder:
    def __init__(self, part: Any) -> None:
        self.name = "x"
        self.jobs = {"a": [1, part]}


class Back:
    def __init__(self) -> None:
        self.children = [Child(self)]
        self.guard = threading.local()


class Child:
    def __init__(self, parent: Back) -> None:
        self.parent = parent


class Slot:
    __slots__ = ("lock",)

    def __init__(self) -> None:
        self.lock = threading.local()


class Forgetful:
    def __init__(self) -> None:
        self.key = 1

    def __setstate__(self, state: Any) -> None:
        self.key = 2


def chain(length: int) -> Any:
    state: Any = None
    for _ in range(length):
        state = [state]
    return state


HOW = "; create it where it is used, which for a connection is a @rayrdma.step"


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("make", "message"),
    [
        (
            lambda: Holder(threading.local()),
            "Holder.jobs['a'][1] cannot be copied to other replicas: cannot pickle '_t",
        ),
        (
            lambda: Holder(x for x in "ab"),
            "Holder.jobs['a'][1] cannot be copied to other replicas: cannot pickle 'gen",
        ),
        (Back, "Back.guard cannot be copied to other replicas: cannot pickle '_thread._local' object" + HOW),
        (Slot, "Slot.lock cannot be copied to other replicas: cannot pickle '_thread._local' object" + HOW),
        (
            lambda: Holder(Forgetful()),
            "Holder.jobs['a'][1] cannot be copied to other replicas: the copy differs" + HOW,
        ),
        (lambda: Holder(chain(TOO_DEEP)), "Holder.jobs cannot be copied to other replicas: it is nested too deeply"),
    ],
)
def test_what_can_not_be_copied_is_refused_by_its_name(make: Any, message: str) -> None:
    with pytest.raises(UsageError) as error:
        ActorMachine(make())
    assert str(error.value).startswith(message)
    assert "\n" not in str(error.value)


@pytest.mark.parametrize("mode", ["r", "w"])
def test_an_open_file_is_refused(tmp_path: Path, mode: str) -> None:
    (tmp_path / "log").touch()
    with (tmp_path / "log").open(mode) as file, pytest.raises(UsageError, match=r"^Holder.jobs\['a'\]\[1\] cannot be"):
        ActorMachine(Holder(file))


def test_what_a_method_puts_into_the_state_is_named_when_it_can_not_be_copied() -> None:
    machine = ActorMachine(Account())
    call(machine, "keep", "lock")
    for look in (machine.digest, machine.snapshot):
        with pytest.raises(UsageError, match=r"^Account.seen\['kept'\] cannot be copied to other replicas: cannot pic"):
            look()


class Inventory:
    """A class that keeps its state in class attributes."""

    stock: ClassVar[dict[str, int]] = {}
    _stock: ClassVar[dict[str, int]] = defaultdict(int)
    total = 0
    _cache: ClassVar[list[str]] = []
    locks: ClassVar[list[Any]] = [threading.Lock()]

    def add(self, name: str) -> None:
        getattr(self, name)["apple"] = 1

    def count(self) -> None:
        Inventory.total += 1

    def own(self) -> None:
        self.stock = {"apple": 7}  # type: ignore[misc]
        self.total += 1
        self._cache.append("apple")


@pytest.mark.parametrize(
    ("name", "method", "args"), [("stock", "add", ("stock",)), ("_stock", "add", ("_stock",)), ("total", "count", ())]
)
def test_a_method_that_changes_the_class_is_refused(name: str, method: str, args: tuple[str, ...]) -> None:
    leader = LedActor(Inventory, host=Host(new_watch=ProfileHook))
    for _ in range(2):
        with pytest.raises(UsageError, match=rf"^Inventory.{method} was not .* it changes Inventory.{name}, which"):
            leader.ask(method, *args)
        assert leader.log[-1].requests[0].method == REFUSE
        assert not getattr(Inventory, name)
    leader.ask("own")
    assert leader.machine.value.total == 1


def test_functions_without_a_name_may_be_in_the_state() -> None:
    machine = ActorMachine(defaultdict(lambda: 3))
    call(machine, "update", a=1)
    other = ActorMachine(defaultdict(lambda: 3))
    other.restore(machine.snapshot())
    assert other.value["b"] == 3
    assert other.value["a"] == 1
