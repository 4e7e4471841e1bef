"""A stub of pyverbs with a device for one process. Use it with ``pytest -p tests.transports.verbs.stub``.

It does what the tests of `together` need of reliable connections. An operation takes effect when it is posted, or
never; the flags of a queue pair refuse it, or its key does; whoever does not answer is asked a few times more. The same
tests run on a device, too: it has to show that this is how one behaves.
"""

from __future__ import annotations

import ctypes
import os
import sys
import tempfile
import threading
from collections import defaultdict, deque
from importlib.machinery import ModuleSpec
from itertools import count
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
PAGE_BYTES = 4096
TRIES = 100
"""Polls, of anybody, until an operation that is not answered has ended."""

_lock = threading.RLock()
_numbers = count(17)
domains: set[PD] = set()
_pairs: dict[int, QP] = {}
_registered: dict[int, MR] = {}
_free_keys: defaultdict[int, list[int]] = defaultdict(list)
"""The keys of closed registrations, by size class. As in Linux's mlx5 driver, the last one is handed out first."""


class PyverbsError(Exception):
    pass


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
        self.pages = -(-length // PAGE_BYTES)
        self._free_keys = _free_keys[max(2, (self.pages - 1).bit_length())]
        with _lock:
            self.rkey = self.lkey = self._free_keys.pop() if self._free_keys else next(_numbers)
            _registered[self.rkey] = self

    def close(self) -> None:
        with _lock:
            if _registered.get(self.rkey) is self:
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

    def poll(self, most: int = 1) -> tuple[int, list[Any]]:
        with _lock:
            for pair in [pair for pair in _pairs.values() if pair.sending]:
                pair.send()
            found = [self.ended.popleft() for _ in range(min(most, len(self.ended)))]
        return len(found), found

    def req_notify(self) -> None:
        pass

    def ack_events(self, number: int) -> None:
        pass

    def close(self) -> None:
        pass


class QP:
    def __init__(self, domain: PD, wanted: Any, attributes: Any) -> None:
        assert domain in domains
        self.domain, self._ended = domain, wanted.scq.ended
        self.qp_num = next(_numbers)
        self.access = attributes.qp_access_flags
        self._stop(IBV_QPS_INIT)
        _pairs[self.qp_num] = self

    def _stop(self, state: int) -> None:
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
                self.access = attributes.qp_access_flags
            else:
                self._stop(attributes.qp_state)

    def query(self, what: int) -> tuple[Any, None]:
        return SimpleNamespace(qp_state=self.state), None

    def close(self) -> None:
        with _lock:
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
        status = peer._carry_out(request)
        self._sent = peer._expected = self._sent + 1
        if status:
            self.state = peer.state = IBV_QPS_ERR
        return status

    def _carry_out(self, request: Any) -> int:
        needed, (own, length, _) = NEEDS[request.opcode], request.local
        if not self.access & needed:
            return IBV_WC_REM_INV_REQ_ERR
        region = _registered.get(request.key)
        if region is None or region.domain is not self.domain or not region.access & needed:
            return IBV_WC_REM_ACCESS_ERR
        if not region.begin <= request.address <= region.end - length:
            return IBV_WC_REM_ACCESS_ERR
        if request.opcode == IBV_WR_RDMA_WRITE:
            ctypes.memmove(request.address, own, length)
            return IBV_WC_SUCCESS
        there = ctypes.c_uint64.from_address(request.address)
        ctypes.memmove(own, request.address, length)
        if request.opcode == IBV_WR_ATOMIC_CMP_AND_SWP and there.value == request.expected:
            there.value = request.new
        return IBV_WC_SUCCESS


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
        return SimpleNamespace(**vars(self))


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
