"""Another version of the state machine's class, with the state that there is."""

from __future__ import annotations

import enum
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest

from rayrdma.framework.core.consensus.command_parts import split_command
from rayrdma.framework.core.consensus.entries import Command, Upgraded
from rayrdma.framework.core.consensus.interface import (
    CLASS_VERSION,
    READ_MOMENT,
    REFUSE,
    UPGRADE,
    CodeUnavailable,
    Moment,
)
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.context import now
from rayrdma.framework.core.state_machine.methods import NoLongerReadOnly
from rayrdma.model.errors import UsageError
from tests.framework.core.consensus.test_sessions import Slots

AT = Moment(5_000_000_000, 1)


def first() -> type:
    class Unit(enum.Enum):
        PIECE = "piece"

    @dataclass
    class Item:
        price: int

    @dataclass
    class Shop:
        items: dict[Any, Any] = field(default_factory=lambda: {Unit.PIECE: Item(3)})

        def total(self) -> int:
            return len(self.items)

        def count(self) -> int:
            return 1

    return Shop


def second() -> type:
    class Unit(enum.Enum):
        PIECE = "piece"

    @dataclass
    class Item:
        price: int
        currency = "EUR"

    class Shop:
        rate = 2
        items: dict[Any, Any]

        def total(self) -> int:
            return sum(item.price * self.rate for item in self.items.values())

        def known(self) -> bool:
            return all(isinstance(item, Item) and unit is Unit.PIECE for unit, item in self.items.items())

    Shop.total._rayrdma_reads = True  # type: ignore[attr-defined]
    return Shop


class Migrating:
    def __init__(self) -> None:
        self.prices: dict[str, int] = {}
        self.at = 0.0

    @classmethod
    def migrate(cls, old: dict[str, Any]) -> Migrating:
        shop = cls()
        shop.prices = {unit.value: item.price for unit, item in old["items"].items()}
        shop.at = now()
        return shop


class Refusing(Migrating):
    @classmethod
    def migrate(cls, old: dict[str, Any]) -> Any:
        raise KeyError(*old)


class Forgetting(Migrating):
    @classmethod
    def migrate(cls, old: dict[str, Any]) -> Any:
        return old


class Versions(dict[bytes, type]):
    """The classes of a process, with the one that it has loaded."""

    def __init__(self) -> None:
        super().__init__({b"": first(), b"2": second(), b"3": Migrating, b"refuses": Refusing, b"forgets": Forgetting})
        self.present = b""

    def load(self, version: bytes) -> type:
        self.present = version
        return self[version]


class Holder:
    def __init__(self) -> None:
        self.versions = Versions()
        self.machine = ActorMachine(self.versions[b""](), load=self.versions.load)

    def call(self, method: str, *args: Any, at: Moment = AT) -> Any:
        return unpack(self.machine.call(method, pack(args), at))


def test_an_object_goes_on_with_its_attributes_and_their_classes_are_new_ones() -> None:
    holder = Holder()
    assert holder.call("total") == 1
    holder.call(UPGRADE, b"2")
    assert (holder.call("total"), holder.call("known"), holder.versions.present) == (6, True, b"2")
    assert holder.call(CLASS_VERSION, at=READ_MOMENT) == b"2"


def test_migrate_makes_the_object_of_the_old_attributes() -> None:
    holder = Holder()
    holder.call(UPGRADE, b"3")
    assert vars(holder.machine.value) == {"prices": {"piece": 3}, "at": 5.0}


@pytest.mark.parametrize(
    ("version", "error"), [(b"refuses", KeyError), (b"forgets", UsageError), (b"nowhere", KeyError)]
)
def test_an_upgrade_that_raises_changes_nothing(version: bytes, error: type[Exception]) -> None:
    holder = Holder()
    before = holder.machine.digest()
    refused = holder.machine.try_upgrade(pack((version,)), AT)
    assert isinstance(refused, bytes)
    for method, arguments in (UPGRADE, pack((version,))), (REFUSE, refused):
        with pytest.raises(error):
            unpack(holder.machine.call(method, arguments, AT))
    assert (holder.call("total"), holder.machine.digest(), holder.versions.present) == (1, before, b"")


def test_what_was_tried_is_what_is_done_but_not_after_another_call() -> None:
    holder = Holder()
    tried = holder.machine.try_upgrade(pack((b"3",)), AT)
    assert (holder.call("total", at=READ_MOMENT), holder.versions.present) == (1, b"")
    holder.call(UPGRADE, b"3", at=Moment(6, 6))
    assert holder.machine.digest() == tried
    holder = Holder()
    holder.machine.try_upgrade(pack((b"3",)), AT)
    holder.call("total")
    holder.call(UPGRADE, b"3", at=Moment(6, 6))
    assert holder.machine.digest() != tried


def test_a_snapshot_brings_its_version_along() -> None:
    holder, other = Holder(), Holder()
    older = holder.machine.snapshot()
    holder.call(UPGRADE, b"2")
    other.machine.restore(holder.machine.snapshot())
    assert (other.call("total"), other.machine.digest()) == (6, holder.machine.digest())
    other.machine.restore(older)  # as who looks for the method that is not deterministic does
    assert (other.call("total"), other.versions.present) == (1, b"")


def test_who_knows_an_older_version_changes_nothing_by_a_read() -> None:
    holder = Holder()
    assert holder.call("count", at=READ_MOMENT) == 1
    holder.call(UPGRADE, b"2")
    assert holder.call("total", at=READ_MOMENT) == 6
    with pytest.raises(NoLongerReadOnly):
        holder.call("known", at=READ_MOMENT)


def test_a_process_that_can_not_have_a_version_ends_its_replica() -> None:
    holder = Holder()

    def load(version: bytes) -> type:
        if version:
            raise CodeUnavailable("imported")
        return holder.versions.load(version)

    holder.machine = ActorMachine(holder.versions[b""](), load=load)
    with pytest.raises(CodeUnavailable):
        holder.call(UPGRADE, b"2")
    with pytest.raises(CodeUnavailable):  # else it would be refused for all
        holder.machine.try_upgrade(pack((b"2",)), AT)


def upgrade(session: int, number: int, version: bytes) -> Command:
    return Command(session, number, 1, UPGRADE, version)


@pytest.mark.parametrize("parts", [1, 3])
def test_a_leader_tries_an_upgrade_before_it_proposes_it(parts: int) -> None:
    slots = Slots()
    outcomes: dict[bytes, Any] = {b"good" * 9: 7, b"bad" * 12: b"why"}
    tried: list[Moment] = []
    slots.sessions.machine = SimpleNamespace(
        call=lambda method, arguments, moment: method.encode() + b":" + arguments,
        try_upgrade=lambda arguments, moment: tried.append(moment) or outcomes[arguments],
    )
    session = slots.open()
    for number, (version, outcome) in enumerate(outcomes.items(), 1):
        command = upgrade(session, number, version)
        size = -(-sum(map(len, (UPGRADE, version))) // parts) + 2
        *before, last = list(split_command(command, size)) if parts > 1 else [command]
        assert all(slots.tried(part) == (part,) for part in before)
        slots(*before)
        proposed = slots.tried(last)
        refused = Command(session, number, 1, REFUSE, b"why")
        assert proposed == ((last, Upgraded(7)) if outcome == 7 else (refused,))
        assert slots.tried(upgrade(session, number + 1, version))[0].number == number + 1
        answer = UPGRADE.encode() + b":" + version if outcome == 7 else REFUSE.encode() + b":why"
        assert slots(*proposed) == [answer]
        assert slots.tried(last) == (last,)  # it was carried out
    assert len(tried) == 2


def test_parts_of_a_command_that_was_given_up_are_no_parts_of_the_next_one() -> None:
    slots = Slots()
    session = slots.open()
    given_up, next_one = (Command(session, number, 1, "add", b"%d" % number * 60) for number in (1, 2))
    slots(next(split_command(given_up, 30)))
    slots(Command(session, 1, 1, "nothing", b""))
    slots(*split_command(next_one, 30))
    assert slots.machine.calls == [b"", b"2" * 60]
