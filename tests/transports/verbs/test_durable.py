"""Durable memories: values of any size, growth, revocation and restarts of the server. These also run on the stub."""

import errno
import os
import random
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import zmq

from rayrdma.model.errors import UsageError
from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, READ, READ_RANGE, WRITE, WRITE_RANGE
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import exclusive_write_to_caller, exclusive_writer
from rayrdma.model.regions import UNLIMITED_BYTES, Region
from rayrdma.transports.connection import PENDING
from rayrdma.transports.direct import Direct
from rayrdma.transports.sockets import new_key
from rayrdma.transports.verbs import exchange, files, server, spilled
from rayrdma.transports.verbs.client import VerbsClient
from rayrdma.transports.verbs.files import RegionFile, WriteWatch, create_memory, why_unsupported
from rayrdma.transports.verbs.heap import Heap
from rayrdma.transports.verbs.layout import MIN_HEAP_BYTES, TRANSFER_BYTES
from tests.transports.verbs.together import HERE, lose_acknowledgement, wait_until

pytestmark = pytest.mark.verbs

N, REGISTERS, LOG = 3, 8, "log"
REGIONS = [Region(LOG, REGISTERS, exclusive_writer(0, N), bytes, exclusive_write_to_caller, UNLIMITED_BYTES, (), 200)]
LONG = 5_000


class Stage:
    """One memory, its server, and a connection for each process."""

    def __init__(self, stack, prefix):
        self._stack, self.prefix, self.failures, self._key, self._lives = stack, prefix, {}, new_key(), 0
        create_memory(prefix, REGIONS, N)
        self._serve(f"tcp://{HERE}:*")
        stack.callback(lambda: self.server.close())
        self.connections = [self.connect(process) for process in range(N)]

    def _serve(self, endpoint):
        locate = lambda name: (self.prefix, REGIONS)  # noqa: E731
        self.server = server.VerbsServer(endpoint, self._key, "secret", N, locate, self.failures.__setitem__)

    def restart(self):
        self.server.close()

        def is_listening():
            try:
                self._serve(self.server.address.partition("|")[0])
            except zmq.ZMQError:
                return False
            return True

        wait_until(is_listening, "the port's release")

    def connect(self, process):
        self._lives += 1
        client = self._stack.enter_context(closing(VerbsClient(process, N, self._lives)))
        return client.connect(f"{self.server.address}|secret", "memory", REGIONS)

    def post(self, process, kind, register=0, argument=None):
        return self.connections[process].post(Direct(kind, argument, LOG, register))

    def finish(self, process, response=PENDING):
        connection, found = self.connections[process], [response]

        def is_done():
            found[0] = connection.poll() if found[0] is PENDING else found[0]
            return found[0] is not PENDING or connection.lost is not None

        wait_until(is_done, "a response")
        return found[0]

    def run(self, process, *operation):
        return self.finish(process, self.post(process, *operation))

    def lead(self, process):
        self.run(process, CHANGE_PERMISSION, 0, exclusive_writer(process, N))

    @property
    def size(self):
        return RegionFile(self.prefix, REGIONS, LOG).path.stat().st_size


@pytest.fixture
def stage(monkeypatch):
    monkeypatch.setattr(server, "CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(exchange, "_RESEND_INTERVAL_S", 0.2)
    with ExitStack() as stack:
        yield Stage(stack, Path(stack.enter_context(TemporaryDirectory(dir="/dev/shm")), "memory"))


@pytest.mark.parametrize("size", [0, 190, 197, 198, 199, LONG, TRANSFER_BYTES, 2 * TRANSFER_BYTES + 1])
def test_a_value_of_any_size_is_read_back(stage, size):
    assert stage.run(1, READ, 3) is None  # the reader's key is from before any growth
    assert stage.run(0, WRITE, 3, value := os.urandom(size)) is ACK
    assert stage.run(1, READ, 3) == value
    assert stage.run(2, READ_RANGE, 2, 3) == (None, value, None)


@pytest.mark.parametrize("seed", range(2))
def test_changing_writers_and_restarts_keep_every_register_intact(stage, seed):
    rng, expected, leader = random.Random(seed), [None] * REGISTERS, 0
    for _ in range(150):
        action, first = rng.random(), rng.randrange(REGISTERS)
        if action < 0.15:
            stage.lead(leader := rng.randrange(N))
        elif action < 0.2:
            stage.connections[leader] = stage.connect(leader)
        elif action < 0.21:
            stage.restart()
        else:
            values = [
                rng.randbytes(rng.choice([5, 300, LONG])) for _ in range(rng.randint(1, min(3, REGISTERS - first)))
            ]
            operation = (WRITE, first, values[0]) if len(values) == 1 else (WRITE_RANGE, first, values)
            assert stage.run(leader, *operation) is ACK
            expected[first : first + len(values)] = values
            assert stage.run(rng.randrange(N), READ_RANGE, 0, REGISTERS) == tuple(expected)


def test_overwritten_values_free_their_space(stage):
    before = stage.size
    for turn in range(5 * REGISTERS):
        assert stage.run(0, WRITE, turn % REGISTERS, bytes(MIN_HEAP_BYTES // (REGISTERS + 3))) is ACK
    assert stage.size == before


def test_a_range_reuses_the_space_of_the_values_that_it_overwrites(stage):
    for _ in range(2):
        values = [os.urandom(TRANSFER_BYTES) for _ in range(REGISTERS)]
        assert stage.run(0, WRITE_RANGE, 0, values) is ACK
    assert stage.run(1, READ_RANGE, 0, REGISTERS) == tuple(values)
    assert stage.size < 1.5 * (REGISTERS + 1) * TRANSFER_BYTES


@pytest.mark.parametrize("size", [5, LONG])
def test_the_device_rejects_a_deposed_writer(stage, size):
    assert stage.run(0, WRITE, 0, b"old" * LONG) is ACK
    stage.lead(1)
    assert stage.run(1, WRITE, 1, b"new" * LONG) is ACK
    assert (stage.run(0, WRITE, 1, bytes(size)), stage.connections[0].refused) == (NAK, 1)
    assert stage.run(2, READ_RANGE, 0, 2) == (b"old" * LONG, b"new" * LONG)


def test_a_reader_does_not_return_an_extent_that_has_been_reused(stage, monkeypatch):
    half, download = MIN_HEAP_BYTES // 2 - 100, spilled.SpilledOperations._download
    stage.run(0, WRITE, 0, b"a" * half)

    def overtaken(operations, pointer):
        monkeypatch.setattr(spilled.SpilledOperations, "_download", download)
        stage.run(0, WRITE, 0, b"b" * half)
        stage.run(0, WRITE, 1, b"c" * half)
        return download(operations, pointer)

    monkeypatch.setattr(spilled.SpilledOperations, "_download", overtaken)
    assert stage.run(1, READ, 0) == b"b" * half


def test_a_restarted_server_keeps_the_permission(stage):
    stage.run(0, WRITE, 0, b"first")
    stage.lead(1)
    stage.restart()
    assert stage.run(1, WRITE, 1, b"second") is ACK
    stage.connections[0] = stage.connect(0)
    assert stage.run(0, WRITE, 1, b"deposed") is NAK
    assert stage.run(2, READ_RANGE, 0, 2) == (b"first", b"second")


def test_a_write_whose_acknowledgement_is_lost_in_a_restart_succeeds(stage):
    stage.run(0, WRITE, 0, b"first")
    connection = stage.connections[0]
    lose_acknowledgement(connection.port, connection.side(LOG).line, stage.restart)
    assert (stage.run(0, WRITE, 0, b"second"), stage.run(1, READ, 0)) == (ACK, b"second")


def test_an_outcome_that_nobody_knows_is_not_invented(stage):
    stage.run(0, WRITE, 0, b"first")
    connection = stage.connections[0]
    lose_acknowledgement(connection.port, connection.side(LOG).line, lambda: (stage.lead(1), stage.restart()))
    assert stage.run(0, WRITE, 0, b"second") is PENDING
    assert "can no longer be determined" in connection.lost


def test_a_late_request_of_an_earlier_incarnation_is_dropped(stage):
    earlier = stage.connections[1]
    stage.run(1, READ)
    stage.connections[1] = stage.connect(1)
    stage.run(1, READ)
    earlier.post(Direct(CHANGE_PERMISSION, exclusive_writer(1, N), LOG))
    for _ in range(5):
        assert stage.run(1, WRITE, 0, b"stolen") is NAK


def test_a_write_waits_until_the_region_can_grow(stage, monkeypatch):
    def full(file, size):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    stage.run(0, WRITE, 0, b"kept" * LONG)
    with monkeypatch.context() as patch:
        patch.setattr(RegionFile, "extend", full)
        assert stage.post(0, WRITE, 0, large := bytes(MIN_HEAP_BYTES)) is PENDING
        wait_until(lambda: stage.connections[0].poll() is PENDING and any(stage.failures.values()), "a report")
        assert "has no space for" in str(stage.failures["RDMA access to memory"])
        assert stage.run(1, READ, 0) == b"kept" * LONG
    assert (stage.finish(0), stage.run(1, READ, 0)) == (ACK, large)


def test_a_device_that_returns_leaves_no_failure_behind(stage, monkeypatch):
    stage.run(0, WRITE, 0, b"kept")
    stage.failures["RDMA access to memory"] = OSError("a request failed just before the device was checked")
    with monkeypatch.context() as patch:
        patch.setattr(server.Device, "_gid_at", lambda device, index: "")
        wait_until(lambda: "GID" in stage.server.device_problem, "a report")
    wait_until(lambda: not any(stage.failures.copy().values()), "the recovery")
    assert stage.run(1, READ, 0) == b"kept"


def test_a_removed_memory_is_not_served_empty(stage):
    stage.run(0, WRITE, 0, b"value")
    RegionFile(stage.prefix, REGIONS, LOG).path.unlink()
    stage.restart()
    client = stage._stack.enter_context(closing(VerbsClient(2, N, None)))
    assert stage.post(1, READ) is PENDING
    assert client.test(f"{stage.server.address}|secret", 30) == ""
    assert stage.connections[1].poll() is PENDING


def test_the_connection_test_reports_a_wrong_secret(stage):
    with closing(VerbsClient(2, N, None)) as client:
        assert "belongs to another run" in client.test(f"{stage.server.address}|guessed", 30)


def test_the_connection_test_can_be_repeated(stage):
    for process in 2, 1, 2:
        with closing(VerbsClient(process, N, None)) as client:
            assert client.test(f"{stage.server.address}|secret", 30) == ""


def test_the_connection_test_rejects_a_device_that_accepts_a_revoked_write(stage, monkeypatch):
    monkeypatch.setattr(server.VerbsMemory, "_revoke", lambda memory, writing, part: setattr(writing, "allowed", False))
    with closing(VerbsClient(2, N, None)) as client:
        problem = client.test(f"{stage.server.address}|secret", 30)
    assert problem == "the device has accepted a write after its permission was revoked"


def test_each_write_is_noticed_on_the_memorys_node(stage):
    watch, seen = WriteWatch(stage.prefix, REGIONS, LOG), set()
    for register in 0, 0, REGISTERS - 1:
        seen.add(watch.changes())
        stage.run(0, WRITE, register, b"same")
        assert watch.changes() not in seen


def test_what_is_unsupported_is_named(stage):
    with pytest.raises(UsageError, match="set register_bytes"):
        stage.run(0, COMPARE_AND_SWAP, 0, (None, b"new"))
    assert why_unsupported(REGIONS, N) == ""
    assert "at most 256 processes" in why_unsupported(REGIONS, 257)
    assert "would lock" in why_unsupported(
        [Region("wide", 2, exclusive_writer(0, N), register_bytes=files.MAX_INITIAL_BYTES)], N
    )


def test_the_heap_never_hands_out_an_extent_that_is_in_use():
    rng, heap, held = random.Random(0), Heap(100, {}), {}
    for _ in range(3_000):
        register = rng.randrange(10)
        if (extent := heap.allocate(rng.randint(1, 150), 1_000)) is not None:
            assert 100 <= extent.start < extent.stop <= 1_000
            assert all(
                other is None or other.stop <= extent.start or extent.stop <= other.start for other in held.values()
            )
        heap.assign(register, extent)
        held[register] = extent
    assert any(held.values())
