"""A stub of pyverbs with a device for one process. Use it with ``pytest -p tests.transports.verbs.stub``.

It does what the tests of `together` need of reliable connections: the flags of a queue pair refuse an operation, or its
key does, and whoever does not answer is asked a few times more. Most of these tests run on a software device too, which
has to show that this is how one behaves.

It also takes the freedoms of real cards. pytest's ``--seed`` and the test's name decide how:

* A deregistered key is handed out again, as by Linux's mlx5 driver.
* A WRITE may take many polls. Its bytes appear in any order (see ibv_query_qp_data_in_order(3)), and a revocation may
  cut it off between two packets. A packet that has been accepted lands before the revocation returns.
* A queue pair may fail by itself and flush its requests, whether or not they took effect. A test must opt in,
  because the outcome may then stay unknown.
* Each registration and completion queue counts against a limit on locked memory, which a test sets through `card`.

Atomics use the host's byte order. On a card that would respond in another, mlx5 reports that there are no atomics.
"""

from __future__ import annotations

import ctypes
import errno
import math
import os
import random
import sys
import tempfile
import threading
from collections import defaultdict, deque
from importlib.machinery import ModuleSpec
from itertools import count, pairwise
from types import ModuleType, SimpleNamespace
from typing import Any

IBV_WR_RDMA_WRITE, IBV_WR_RDMA_READ, IBV_WR_ATOMIC_CMP_AND_SWP = 0, 4, 5
IBV_ACCESS_LOCAL_WRITE, IBV_ACCESS_REMOTE_WRITE, IBV_ACCESS_REMOTE_READ, IBV_ACCESS_REMOTE_ATOMIC = 1, 2, 4, 8
IBV_WC_SUCCESS, IBV_WC_WR_FLUSH_ERR, IBV_WC_REM_INV_REQ_ERR, IBV_WC_REM_ACCESS_ERR, IBV_WC_RETRY_EXC_ERR = (
    0,
    5,
    9,
    10,
    12,
)
IBV_MTU_256, IBV_MTU_512, IBV_MTU_1024, IBV_MTU_2048, IBV_MTU_4096 = range(1, 6)
IBV_QPS_RESET, IBV_QPS_INIT, IBV_QPS_RTS, IBV_QPS_ERR = 0, 1, 3, 6
IBV_QP_STATE, IBV_QP_ACCESS_FLAGS = 1, 8
IBV_LINK_LAYER_ETHERNET, IBV_PORT_ACTIVE, IBV_QPT_RC, IBV_SEND_SIGNALED = 2, 4, 2, 2

NEEDS = {
    IBV_WR_RDMA_WRITE: IBV_ACCESS_REMOTE_WRITE,
    IBV_WR_RDMA_READ: IBV_ACCESS_REMOTE_READ,
    IBV_WR_ATOMIC_CMP_AND_SWP: IBV_ACCESS_REMOTE_ATOMIC,
}
PAGE_BYTES, PACKET_BYTES = 4096, 1024
COMPLETION_BYTES = 128
"""What mlx5 locks for each entry of a completion queue: 64 bytes, and it rounds a power of two up to the next."""
TRIES = 100
"""Polls, of anybody, until an operation that is not answered has ended."""

_lock = threading.RLock()
_numbers = count(17)
domains: set[PD] = set()
_queues: set[CQ] = set()
_pairs: dict[int, QP] = {}
_registered: dict[int, MR] = {}
_free_keys: defaultdict[int, list[int]] = defaultdict(list)
"""The keys of closed registrations, by size class. As in Linux's mlx5 driver, the last one is handed out first."""


class PyverbsError(Exception):
    pass


class Card:
    """The choices that verbs leaves to a device.

    Attributes:
        flush_probability: how likely a queue pair fails at each step of a request.
        lockable_bytes: the limit on locked memory.
    """

    def __init__(self) -> None:
        self.reset("")

    def reset(self, seed: str) -> None:
        self.rng = random.Random(seed)
        self.flush_probability, self.lockable_bytes = 0.0, math.inf

    def flushes(self) -> bool:
        return self.rng.random() < self.flush_probability

    def burst_bytes(self, remaining: int) -> int:
        """Return how much of a WRITE arrives next: the rest, or some whole packets."""
        packets = -(-remaining // PACKET_BYTES)
        return remaining if packets <= 1 or self.rng.random() < 0.5 else self.rng.randrange(1, packets) * PACKET_BYTES

    def pieces(self, address: int, data: bytes) -> list[tuple[int, bytes]]:
        """Return the (address, bytes) to store, one at each poll. The empty ones are pauses."""
        rng = self.rng
        if rng.random() < 0.5:
            return [(address, data)]
        cuts = sorted([0, len(data), *(rng.randint(0, len(data)) for _ in range(3))])
        pieces = [(address + start, data[start:stop]) for start, stop in pairwise(cuts)]
        pieces += [(address, b"")] * rng.choice((0, 0, 5, 50))
        rng.shuffle(pieces)
        return pieces

    @property
    def locked_bytes(self) -> int:
        """What is locked now. A page counts once for each of its registrations."""
        with _lock:
            return sum(each.locked_bytes for each in (*_registered.values(), *_queues))

    def check_lockable(self, size: int) -> None:
        if self.lockable_bytes < math.inf and self.locked_bytes + size > self.lockable_bytes:
            raise PyverbsError(os.strerror(errno.ENOMEM))


card = Card()


def pytest_runtest_setup(item: Any) -> None:
    card.reset(f"{item.config.option.seed}/{item.nodeid}")


class Context:
    def __init__(self, name: str) -> None:
        self.name = name

    def query_device(self) -> Any:
        return SimpleNamespace(atomic_caps=1, phys_port_cnt=1, max_qp_rd_atom=16, max_qp_init_rd_atom=16, max_cqe=4096)

    def query_port(self, port: int) -> Any:
        return SimpleNamespace(
            lid=0,
            link_layer=IBV_LINK_LAYER_ETHERNET,
            active_mtu=IBV_MTU_1024,
            state=IBV_PORT_ACTIVE,
            gid_tbl_len=1,
            flags=0,
            active_speed=1,
            active_width=1,
        )

    def query_gid(self, port: int, index: int) -> Any:
        return SimpleNamespace(gid="0000:0000:0000:0000:0000:ffff:0a00:0301")

    def close(self) -> None:
        pass


def get_device_list() -> list[Any]:
    return [SimpleNamespace(name=b"stub0")]


class PD:
    def __init__(self, context: Context) -> None:
        domains.add(self)

    def close(self) -> None:
        domains.discard(self)


class MR:
    def __init__(self, domain: PD, length: int, access: int, address: int) -> None:
        assert domain in domains
        self.domain, self.access = domain, access
        self.begin, self.end = address, address + length
        pages = -(-length // PAGE_BYTES)
        self.locked_bytes = pages * PAGE_BYTES
        card.check_lockable(self.locked_bytes)
        self._free_keys = _free_keys[max(2, (pages - 1).bit_length())]
        with _lock:
            self.rkey = self.lkey = self._free_keys.pop() if self._free_keys else next(_numbers)
            _registered[self.rkey] = self

    def close(self) -> None:
        with _lock:
            if _registered.get(self.rkey) is self:
                for pair in _pairs.values():
                    if pair.domain is self.domain:
                        pair.land_all()
                del _registered[self.rkey]
                self._free_keys.append(self.rkey)


class CompChannel:
    """Always readable, so nobody sleeps for long."""

    def __init__(self, context: Context) -> None:
        self._file, path = tempfile.mkstemp(prefix="infinibandevent")  # some builds of Python lack memfd_create
        os.unlink(path)

    def get_cq_event(self, queue: CQ) -> None:
        pass

    def close(self) -> None:
        os.close(self._file)


class CQ:
    def __init__(self, context: Context, depth: int, *_: Any) -> None:
        self.ended: deque[Any] = deque()
        self.locked_bytes = max(PAGE_BYTES, depth * COMPLETION_BYTES)
        card.check_lockable(self.locked_bytes)
        with _lock:
            _queues.add(self)

    def poll(self, most: int = 1) -> tuple[int, list[Any]]:
        with _lock:
            for pair in [pair for pair in _pairs.values() if pair.landing or pair.sending]:
                if pair.landing:
                    pair.land()
                pair.send()
            found = [self.ended.popleft() for _ in range(min(most, len(self.ended)))]
        return len(found), found

    def req_notify(self) -> None:
        pass

    def ack_events(self, number: int) -> None:
        pass

    def close(self) -> None:
        with _lock:
            _queues.discard(self)


class QP:
    def __init__(self, domain: PD, wanted: Any, attributes: Any) -> None:
        assert domain in domains
        self.domain, self._ended = domain, wanted.scq.ended
        self.qp_num = next(_numbers)
        self.access = attributes.qp_access_flags
        self.landing: list[tuple[int, bytes]] = []
        self._stop(IBV_QPS_INIT)
        with _lock:
            _pairs[self.qp_num] = self

    def _stop(self, state: int) -> None:
        self.land_all()
        self.state, self._peer, self._tries = state, 0, 0
        self.sending: deque[Any] = deque()

    def to_rts(self, attributes: Any) -> None:
        with _lock:
            self._stop(IBV_QPS_RTS)
            self.access, self._peer = attributes.qp_access_flags, attributes.dest_qp_num
            self._sent, self._expected = attributes.sq_psn, attributes.rq_psn

    def modify(self, attributes: Any, what: int) -> None:
        with _lock:
            if what == IBV_QP_ACCESS_FLAGS:
                self.land_all()  # `Revocation.FLAGS` is only for the cards that wait here
                self.access = attributes.qp_access_flags
            else:
                self._stop(attributes.qp_state)

    def query(self, what: int) -> tuple[Any, None]:
        return SimpleNamespace(qp_state=self.state), None

    def close(self) -> None:
        with _lock:
            self.land_all()
            _pairs.pop(self.qp_num, None)

    def post_send(self, request: SendWR | None) -> None:
        with _lock:
            if self.state not in (IBV_QPS_RTS, IBV_QPS_ERR):
                raise PyverbsError("a queue pair that is not connected takes no request")
            while request is not None:
                self.sending.append(request.as_it_is())
                request = request.next
            self.send()

    def send(self) -> None:
        """Have the peer carry out what was posted, as far as it answers."""
        while self.sending:
            status = IBV_WC_WR_FLUSH_ERR if self.state == IBV_QPS_ERR else self._ask(self.sending[0])
            if status is None:
                return
            request = self.sending.popleft()
            if status or request.send_flags:
                self._ended.append(SimpleNamespace(wr_id=request.wr_id, status=status, qp_num=self.qp_num))

    def _ask(self, request: Any) -> int | None:
        peer = _pairs.get(self._peer)
        if peer is None or (peer.state, peer._peer, peer._expected) != (IBV_QPS_RTS, self.qp_num, self._sent):
            self._tries += 1
            if self._tries < TRIES:
                return None
            self.state = IBV_QPS_ERR
            return IBV_WC_RETRY_EXC_ERR
        self._tries = 0
        if peer.landing:
            return None
        if card.flushes():  # none of the request has arrived, or some packets, or all
            self.state = IBV_QPS_ERR
            return IBV_WC_WR_FLUSH_ERR
        if request.sent_bytes == request.local[1]:
            self._sent = peer._expected = self._sent + 1
            return IBV_WC_SUCCESS
        if status := peer._refusal(request):
            self.state = peer.state = IBV_QPS_ERR
            return status
        peer._carry_out(request)
        return self._ask(request)

    def _refusal(self, request: Any) -> int:
        needed, length = NEEDS[request.opcode], request.local[1]
        if not self.access & needed:
            return IBV_WC_REM_INV_REQ_ERR
        region = _registered.get(request.key)
        if region is None or region.domain is not self.domain or not region.access & needed:
            return IBV_WC_REM_ACCESS_ERR
        return IBV_WC_SUCCESS if region.begin <= request.address <= region.end - length else IBV_WC_REM_ACCESS_ERR

    def _carry_out(self, request: Any) -> None:
        """Execute a READ or a swap, or accept the next packets of a WRITE."""
        own, length, _ = request.local
        if request.opcode == IBV_WR_RDMA_WRITE:
            start = request.sent_bytes or 0
            request.sent_bytes = stop = start + card.burst_bytes(length - start)
            self.landing = card.pieces(request.address + start, ctypes.string_at(own + start, stop - start))
            self.land()
            return
        request.sent_bytes = length
        there = ctypes.c_uint64.from_address(request.address)
        ctypes.memmove(own, request.address, length)
        if request.opcode == IBV_WR_ATOMIC_CMP_AND_SWP and there.value == request.expected:
            there.value = request.new

    def land(self) -> None:
        """Store the next piece of the packets that have been accepted."""
        address, data = self.landing.pop()
        ctypes.memmove(address, data, len(data))

    def land_all(self) -> None:
        while self.landing:
            self.land()


class SendWR:
    def __init__(self, opcode: int, num_sge: int, sg: list[Any], send_flags: int, next_wr: SendWR | None) -> None:
        self.opcode, self.local, self.send_flags, self.next = opcode, sg[0], send_flags, next_wr
        self.wr_id = 0

    def set_wr_rdma(self, key: int, address: int) -> None:
        self.key, self.address = key, address

    def set_wr_atomic(self, key: int, address: int, expected: int, new: int) -> None:
        self.key, self.address, self.expected, self.new = key, address, expected, new

    def as_it_is(self) -> Any:
        """It may be changed and posted again."""
        return SimpleNamespace(**vars(self), sent_bytes=None)


def SGE(*local: int) -> tuple[int, ...]:
    return local


GID = str
AHAttr = GlobalRoute = QPAttr = QPCap = QPInitAttr = SimpleNamespace


def _install() -> None:
    package = ModuleType("pyverbs")
    package.__spec__ = ModuleSpec("pyverbs", None)
    sys.modules["pyverbs"] = package
    for name in ("addr", "cq", "device", "enums", "mr", "pd", "pyverbs_error", "qp", "wr"):
        sys.modules[f"pyverbs.{name}"] = sys.modules[__name__]
        setattr(package, name, sys.modules[__name__])


_install()
