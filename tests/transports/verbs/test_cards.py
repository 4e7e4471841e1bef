"""What cards may do and software devices do not. These tests run only on the stub."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.operations import CHANGE_PERMISSION, READ, WRITE
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import Permission, exclusive_writer
from rayrdma.model.regions import Region
from rayrdma.transports.connection import PENDING
from rayrdma.transports.verbs.agent import Revocation, VerbsMemory
from rayrdma.transports.verbs.connection import VerbsConnection
from rayrdma.transports.verbs.device import Device, Registration
from rayrdma.transports.verbs.endpoint import Endpoint
from rayrdma.transports.verbs.exchange import VerbsExchange
from rayrdma.transports.verbs.layout import MIN_HEAP_BYTES, TORN
from rayrdma.transports.verbs.lines import Port
from tests.schedules import schedules
from tests.transports.parity.party import anything, read, swap, write
from tests.transports.verbs import stub, test_durable, test_schedules
from tests.transports.verbs.mistakes import Mistake
from tests.transports.verbs.test_doubt import REGIONS, THEIRS, N, give
from tests.transports.verbs.test_durable import LOG, Stage, stage  # noqa: F401
from tests.transports.verbs.together import HERE, Together, wait_until

pytestmark = pytest.mark.verbs

ROUNDS = 6
"""Enough for every key to return to the process that had it first."""


@pytest.fixture(params=Revocation, ids=lambda how: how.name)
def two(request: pytest.FixtureRequest) -> Iterator[Together]:
    with Together(request.param, regions=REGIONS, n=N) as together:
        yield together


# Reused keys


def test_a_regained_permission_has_the_same_key_and_another_grant() -> None:
    with Together(regions=REGIONS, n=N) as two:
        before = two.connections[0].side("in place").keys
        two.operate(1, give(1))
        two.operate(0, give(0))
        after = two.connections[0].side("in place").keys
    assert after.write == before.write
    assert after.write_grant != before.write_grant


def test_a_process_of_an_earlier_round_neither_writes_nor_reads(two: Together) -> None:
    for operation in write("in place", 0, "late"), write("committed", 0, "late"), read("in place"):
        for rounds in range(1, ROUNDS):
            two.refresh()
            for _ in range(rounds):
                two.reset()
            two.connections[1].start(two.instance)
            # The second attempt uses the queue pair that the first one's rejection made it connect.
            assert [two.operate(0, operation) for _ in range(2)] == [NAK, NAK]
            assert two.operate(1, read(operation.region)) is None
            assert two.ports[0].why == "", "it is rejected, and does not time out"


def test_of_two_swaps_only_one_wins(two: Together) -> None:
    pending = two.connections[0].post(swap("in place", 0, None, "p0"))
    two.ports[0].completions.queue.poll(0)  # it has read the empty register
    two.operate(1, give(1))
    assert two.operate(1, swap("in place", 0, None, "p1")) is None
    two.operate(1, give(0))
    assert two.answer(0, pending) == "p1"
    assert two.operate(1, read("in place")) == "p1"


def test_a_regained_permission_needs_no_agent_and_no_rejection(two: Together) -> None:
    two.operate(1, give(1))
    two.operate(1, THEIRS)
    two.operate(0, give(0))
    assert not two.connections[0].side("in place").line.broken
    assert two.operate(0, write("in place", 0, "mine")) is ACK
    two.refresh()
    assert (two.operate(0, write("in place", 0, "next")), two.operate(0, read("in place"))) == (ACK, "next")
    assert two.connections[0].refused == 0


def test_retired_domains_are_released() -> None:
    before = set(stub.domains)
    with Together(regions=REGIONS, n=N) as two:
        counts = set()
        for _ in range(ROUNDS):
            two.reset()
            assert two.operate(0, write("in place", 0, "late")) is NAK
            two.refresh()
            for process in 1, 0:
                two.operate(process, give(process))
            counts.add(len(stub.domains - before))
        assert len(counts) == 1
    assert stub.domains <= before


late, swaps = test_a_process_of_an_earlier_round_neither_writes_nor_reads, test_of_two_swaps_only_one_wins
regained = test_a_regained_permission_needs_no_agent_and_no_rejection
# fmt: off
MISTAKES = [
    Mistake("a grant is known by its key", [(Registration.__init__, "1 + secrets.randbits(62)", "self.key")], swaps),
    Mistake("a queue pair outlives its grant", [(Endpoint.retire, "self._domain = None", "pass")], swaps),
    Mistake("a reader outlives its round", [(VerbsMemory.reset, "reading.retire()", "pass")], late),
    Mistake("a process of an earlier round is connected to this one",
            [(VerbsMemory._connect, "access, is_current)", "access, True)")], late),
    Mistake("a retired queue pair is used", [(VerbsExchange.ask, "in reply.retired", "in ()")], regained),
    Mistake("a new grant is connected late", [(VerbsConnection._change, "side.line.broken", "False")], regained),
]
# fmt: on


@pytest.mark.parametrize("mistake", MISTAKES, ids=str)
def test_a_mistake_is_found(mistake: Mistake) -> None:
    with mistake.made(), Together(regions=REGIONS, n=N) as two, pytest.raises(AssertionError):
        mistake.hunt.test(two)


@pytest.fixture
def durable(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Callable[[Region], Stage]]:
    """Return a function that starts a durable memory with another region than a log."""

    def start(region: Region) -> Stage:
        monkeypatch.setattr(test_durable, "REGIONS", [region])
        return Stage(stack, tmp_path / "memory")

    monkeypatch.setattr(test_durable.server, "CHECK_INTERVAL_S", 0.05)
    with ExitStack() as stack:
        yield start


def test_a_former_reader_cannot_use_its_key_once_another_process_has_it(durable: Callable[[Region], Stage]) -> None:
    memory = durable(Region(LOG, 1, Permission(read=[1]), legal_change=anything))
    assert [memory.run(process, READ) for process in (1, 2)] == [None, NAK]
    memory.run(2, CHANGE_PERMISSION, 0, Permission(read=[2]))
    assert len({memory.connections[process].side(LOG).keys.read for process in (1, 2)}) == 1
    assert memory.run(1, READ) is NAK


def test_a_grown_region_never_gets_an_address_that_a_reader_may_still_have(stage: Stage) -> None:  # noqa: F811
    outgrown = []
    for turn in range(1, 5):
        stage.run(0, READ)
        outgrown.append(stage.connections[0].side(LOG).keys.base)
        assert stage.run(0, WRITE, turn, bytes(turn * MIN_HEAP_BYTES)) is ACK
    # A mapping that still exists cannot be handed out again.
    maps = [line.split()[0] for line in Path("/proc/self/maps").read_text().splitlines() if str(stage.prefix) in line]
    assert set(outgrown) <= {int(addresses.partition("-")[0], 16) for addresses in maps}
    assert len(set(outgrown)) == len(outgrown) < len(maps)


# The order of a write's bytes


def test_a_write_that_has_partly_landed_is_read_as_the_old_value_or_the_new(two: Together) -> None:
    part, torn, old = two.memory._parts["in place"], 0, None
    for number in range(60):
        pending = two.connections[0].post(write("in place", 0, new := f"{number:03}" * 20))
        torn += part.layout.look(memoryview(part.memory.bytes), 0) is TORN
        assert [two.operate(1, read("in place")) for _ in range(2)] in ([old, old], [old, new], [new, new])
        assert two.answer(0, pending) is ACK
        old = new
    assert torn


def test_a_long_write_that_a_new_leader_cuts_off_leaves_one_whole_value(stage: Stage) -> None:  # noqa: F811
    old, responses = None, set()
    for turn in range(60):
        stage.lead(0)
        assert stage.run(0, WRITE, 1, bytes(20_000)) is ACK  # from now on, it knows the heap
        response = stage.post(0, WRITE, 0, new := os.urandom(20_000))
        for _ in range(turn):
            response = stage.connections[0].poll() if response is PENDING else response
        stage.lead(1)
        seen = stage.run(1, READ, 0)
        responses.add(response := stage.finish(0, response))
        assert seen == stage.run(2, READ, 0) == (new if response is ACK else old)
        old = seen
    assert responses == {ACK, NAK}


# Flushed completions


@pytest.mark.parametrize("how", Revocation, ids=lambda how: how.name)
def test_any_schedule_with_flushes_is_explained(how: Revocation) -> None:
    with Together(how, regions=test_schedules.REGIONS, n=test_schedules.N) as three:
        stub.card.flush_probability = 0.1
        test_schedules.run(three, schedules(10))


def test_a_log_loses_nothing_by_flushes(stage: Stage) -> None:  # noqa: F811
    stub.card.flush_probability = 0.05
    test_durable.test_changing_writers_and_restarts_keep_every_register_intact(stage, schedules.first)
    assert any(connection.port.why for connection in stage.connections)


# Locked memory

REMEDY = r"^[^\n]*; raise the limit with ulimit -l unlimited[^\n]*$"


@pytest.mark.parametrize("kibibytes", [0, 64])
def test_a_process_that_may_lock_too_little_gets_the_remedy(kibibytes: int) -> None:
    device, descriptors = Device(), len(os.listdir("/proc/self/fd"))
    stub.card.lockable_bytes = stub.card.locked_bytes + (kibibytes << 10)
    with pytest.raises(EnvironmentProblem, match=REMEDY):
        Port(device)
    assert len(os.listdir("/proc/self/fd")) <= descriptors


def test_a_memory_locks_little_more_than_its_regions() -> None:
    stub.card.lockable_bytes = stub.card.locked_bytes + (64 << 10)
    memory = VerbsMemory(Device(), HERE, [Region("small", 1, exclusive_writer(0, 2))], {"p0": 0, "p1": 1})
    try:
        memory.reset(1)
        stub.card.lockable_bytes = 0
        with pytest.raises(EnvironmentProblem, match=REMEDY):
            memory.reset(2)
    finally:
        memory.close()


@pytest.mark.parametrize("operation", ["takeover", "growth"])
def test_a_log_waits_while_nothing_can_be_locked(stage: Stage, operation: str) -> None:  # noqa: F811
    assert (stage.run(0, WRITE, 0, b"kept"), stage.run(1, READ, 0), stage.run(2, READ, 0)) == (ACK, b"kept", b"kept")
    stub.card.lockable_bytes, large = 0, bytes(2 * MIN_HEAP_BYTES)
    writer = 1 if operation == "takeover" else 0
    request = (CHANGE_PERMISSION, 0, exclusive_writer(1, 3)) if writer else (WRITE, 1, large)
    assert stage.post(writer, *request) is PENDING
    wait_until(lambda: stage.connections[writer].poll() is PENDING and any(stage.failures.copy().values()), "a report")
    assert "ulimit -l unlimited" in str(stage.failures["RDMA access to memory"])
    assert stage.run(2, READ, 0) == b"kept"
    stub.card.lockable_bytes = math.inf
    stage.finish(writer)
    assert (stage.run(writer, WRITE, 1, large), stage.run(1 - writer, WRITE, 1, b"deposed")) == (ACK, NAK)
    assert stage.run(2, READ, 1) == large
