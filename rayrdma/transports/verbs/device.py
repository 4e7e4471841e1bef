"""A thin wrapper around the parts of pyverbs that the transport uses. No other file imports pyverbs.

It supports RDMA hardware, and Soft-RoCE (rdma_rxe) over any network card, with rdma-core 44 (Debian 12) or later.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import re
import resource
import secrets
import select
import threading
from collections import ChainMap
from collections.abc import Callable
from dataclasses import dataclass
from enum import EnumMeta
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar

import pyverbs.device as _device
from pyverbs.addr import GID, AHAttr, GlobalRoute
from pyverbs.cq import CQ, CompChannel
from pyverbs.mr import MR
from pyverbs.pd import PD
from pyverbs.pyverbs_error import PyverbsError as PyverbsError
from pyverbs.qp import QP, QPAttr, QPCap, QPInitAttr
from pyverbs.wr import SGE, SendWR

from rayrdma.model.errors import EnvironmentProblem

from .handshake import Address
from .layout import PACKET_BYTES
from .pyverbs_link import SYSFS

try:
    import pyverbs.enums as _enums
except ImportError:  # the module was renamed in rdma-core 59
    import pyverbs.libibverbs_enums as _enums


def constants_of(module: Any) -> Any:
    """Return the constants of a pyverbs module by name. Since Cython 3.1, a named enum keeps its own in a class."""
    classes = [each for each in vars(module).values() if isinstance(each, EnumMeta)]
    names = ChainMap[str, Any](vars(module), *(dict(each.__members__) for each in classes))
    return SimpleNamespace(**{name: int(value) for name, value in names.items() if name.startswith("IBV_")})


_e = constants_of(_enums)
T = TypeVar("T")

GET, PUT, SWAP = _e.IBV_WR_RDMA_READ, _e.IBV_WR_RDMA_WRITE, _e.IBV_WR_ATOMIC_CMP_AND_SWP
LOCAL = _e.IBV_ACCESS_LOCAL_WRITE
MAY_READ = _e.IBV_ACCESS_REMOTE_READ
MAY_WRITE: int = _e.IBV_ACCESS_REMOTE_WRITE
MAY_SWAP: int = MAY_WRITE | _e.IBV_ACCESS_REMOTE_ATOMIC
NOTHING = 0

SUCCESS = _e.IBV_WC_SUCCESS
DENIED = frozenset((_e.IBV_WC_REM_ACCESS_ERR, _e.IBV_WC_REM_INV_REQ_ERR))
"""The completion statuses for an operation that the remote device rejected, because of a region's key or the queue
pair's access flags. Such an operation had no effect.
"""
STATUS = {
    getattr(_e, name): name for name in dir(_e) if name.startswith("IBV_WC_") and name.endswith(("_ERR", "SUCCESS"))
}

_MTU = {getattr(_e, f"IBV_MTU_{size}"): size for size in (256, 512, 1024, 2048, 4096)}
_SEND_QUEUE_DEPTH = 128
_TIMEOUT, _RETRIES = 15, 6
"""An unacknowledged packet is resent after 4.096 us x 2^15 = 134 ms, up to six times. Then the outcome is unknown.

Seven retries would be the maximum, but rxe treats 7 as "retry forever". The standard gives 7 that meaning only in the
receiver-not-ready retry count.
"""
_HOP_LIMIT = 64
_GRH_REQUIRED = 1
"""The port flag IBV_QPF_GRH_REQUIRED, which pyverbs does not export. Virtual functions on InfiniBand have it."""
_LANES = {1: 1, 16: 2, 2: 4, 4: 8, 8: 12}
"""The number of lanes of a port, by the code for its width."""
_SUBNET_CHARS = 19
"""The length of the subnet prefix in a GID's text."""
DEVICE_FILES = Path("/dev/infiniband")
_event_files_lock = threading.Lock()
"""Held while a device or a completion channel is opened or closed. See `_event_files`, which cannot tell them apart."""
_IPV4 = "0000:0000:0000:0000:0000:ffff:"
_LINK_LOCAL = "fe80:"
_ROCE_V2 = "RoCE v2"
_SOFT = ("rxe", "siw")
_CHOICE = re.compile(r"([^:]*)(?::(\d{0,9})(?::(\d{0,9}))?)?", re.ASCII)


@dataclass(frozen=True)
class Choice:
    """A selection of a device, written ``name[:port[:gid]]``. Omitted parts are chosen automatically."""

    name: str = ""
    port: int | None = None
    gid: int | None = None

    @classmethod
    def parse(cls, text: str) -> Choice:
        """Parse ``name[:port[:gid]]``. Raise EnvironmentProblem if the text does not have that form."""
        found = _CHOICE.fullmatch(text)
        if found is None:
            raise EnvironmentProblem(f"{text!r} names no device; use NAME[:PORT[:GID]], for example rxe0 or rxe0:1:1")
        name, port, gid = found.groups()
        return cls(name, int(port) if port else None, int(gid) if gid else None)


def device_names() -> list[str]:
    """Return the names of all RDMA devices of this host, including those that are down."""
    try:
        return sorted(device.name.decode() for device in _device.get_device_list())
    except PyverbsError:  # the kernel has no RDMA support
        return []


def _error_line(error: Exception) -> str:
    return str(error).strip().splitlines()[0].removesuffix(".")


def _try(what: str, function: Callable[..., T], *arguments: Any, **more: Any) -> T:
    """Call ``function``, and convert a pyverbs error to a one-line EnvironmentProblem that says ``what`` failed."""
    try:
        return function(*arguments, **more)
    except PyverbsError as error:
        raise EnvironmentProblem(f"{what} failed: {_error_line(error)}") from error


def _try_locking(what: str, function: Callable[..., T], *arguments: Any, **more: Any) -> T:
    """Like `_try`, for a call that locks memory. It most often fails because of the limit, so name the remedy."""
    try:
        return function(*arguments, **more)
    except PyverbsError as error:
        soft, _ = resource.getrlimit(resource.RLIMIT_MEMLOCK)
        limit = "unlimited" if soft == resource.RLIM_INFINITY else f"{soft >> 10} KiB"
        raise EnvironmentProblem(
            f"{what} failed ({_error_line(error)}); {limit} may be locked; "
            "raise the limit with ulimit -l unlimited, or as memlock in /etc/security/limits.conf"
        ) from error


class Device:
    """One open port of an RDMA device. Among several, the default is the fastest one in hardware, or else the first.

    Args:
        traffic_class: the byte by which switches prioritise the packets of its queue pairs; on RoCE, DSCP times four.

    Attributes:
        name, driver: the kernel's names for the device and for its driver.
        soft: whether the kernel emulates the device in software.

    Raises:
        EnvironmentProblem: there is no such device, port or GID, or the device is down.
    """

    def __init__(self, choice: Choice | None = None, traffic_class: int = 0) -> None:
        choice, self._traffic_class = choice or Choice(), traffic_class
        names = device_names()
        if not DEVICE_FILES.exists() and (known := sorted(path.name for path in SYSFS.glob("*"))):
            raise EnvironmentProblem(
                f"the kernel has the RDMA device {known[0]}, but {DEVICE_FILES} is missing; give it to this container "
                "(docker run --device, or an RDMA device plugin), or run modprobe ib_uverbs"
            )
        if not names:
            raise EnvironmentProblem(
                "there is no RDMA device here; create a software device on any network card: "
                "modprobe rdma_rxe && rdma link add rxe0 type rxe netdev eth0"
            )
        if choice.name and choice.name not in names:
            raise EnvironmentProblem(f"there is no RDMA device {choice.name!r}; this host has {', '.join(names)}")
        problem, ranks = "", dict[str, tuple[bool, int]]()
        for name in [choice.name] if choice.name else names:
            try:
                self._open(name, choice)
            except EnvironmentProblem as error:
                problem = problem or str(error)
            else:
                if choice.name or len(names) == 1:
                    return
                ranks[name] = not self.soft, self._rate
                self.close()
        if not ranks:
            raise EnvironmentProblem(problem)
        self._open(max(ranks, key=ranks.__getitem__), choice)

    def _open(self, name: str, choice: Choice) -> None:
        with _event_files_lock:
            self._context = _try(f"opening the RDMA device {name}", _device.Context, name=name)
        try:
            self._configure(name, choice)
        except EnvironmentProblem:
            self.close()
            raise

    def _configure(self, name: str, choice: Choice) -> None:
        """Check that the open device is usable, choose its port and GID, and record its limits."""
        self.name = name
        self.driver = _driver(name)
        self.soft = self.driver in _SOFT
        if self.driver == "efa":
            raise EnvironmentProblem(
                f"{name} is an AWS EFA device, which has neither reliable connections nor atomic operations; use TCP"
            )
        capabilities = self._context.query_device()
        if not capabilities.atomic_caps:
            raise EnvironmentProblem(
                f"the RDMA device {name} has no atomic operations, and compare-and-swap needs them"
            )
        self.port = self._find_port(capabilities.phys_port_cnt, choice.port)
        port = self._context.query_port(self.port)
        self._lid = port.lid
        self._is_ethernet = port.link_layer == _e.IBV_LINK_LAYER_ETHERNET
        self._global = self._is_ethernet or bool(port.flags & _GRH_REQUIRED)
        self._rate: int = port.active_speed * _LANES.get(port.active_width, 1)
        if _MTU[port.active_mtu] < PACKET_BYTES:
            raise EnvironmentProblem(
                f"port {self.port} of {name} sends {_MTU[port.active_mtu]} bytes per packet, "
                f"but {PACKET_BYTES} are needed; raise its MTU"
            )
        self._mtu = getattr(_e, f"IBV_MTU_{PACKET_BYTES}")
        self._gid_index = self._find_gid(port.gid_tbl_len, choice.gid)
        self.gid: str = self._context.query_gid(self.port, self._gid_index).gid
        self._reads = max(1, min(16, capabilities.max_qp_rd_atom, capabilities.max_qp_init_rd_atom))
        self._max_completions: int = capabilities.max_cqe

    def _find_port(self, count: int, wanted: int | None) -> int:
        if wanted is not None and not 1 <= wanted <= count:
            raise EnvironmentProblem(f"{self.name} has ports 1 to {count}, there is no port {wanted}")
        for port in [wanted] if wanted else range(1, count + 1):
            if self._context.query_port(port).state == _e.IBV_PORT_ACTIVE:
                return port
        which = f"port {wanted}" if wanted else "no port"
        raise EnvironmentProblem(
            f"the RDMA device {self.name} is down ({which} is {'not ' if wanted else ''}active); "
            "bring its network interface up: ip link set DEV up"
        )

    def _find_gid(self, count: int, wanted: int | None) -> int:
        """Return the index of the requested GID or, if there is no request, of the one with the lowest `_gid_rank`."""
        gids: dict[int, str] = {}
        for index in range(count):
            if gid := self._gid_at(index):
                gids[index] = gid
                if wanted is None and (not self._is_ethernet or self._gid_rank(index, gid) == (False, False, False)):
                    return index
        if wanted is not None:
            if wanted not in gids:
                raise EnvironmentProblem(
                    f"port {self.port} of {self.name} has no GID {wanted}; it has {', '.join(map(str, gids)) or 'none'}"
                )
            return wanted
        if not gids:
            raise EnvironmentProblem(
                f"port {self.port} of {self.name} has no GID; give its network interface an address"
            )
        return min(gids, key=lambda index: self._gid_rank(index, gids[index]))

    def _gid_rank(self, index: int, gid: str) -> tuple[bool, bool, bool]:
        """Rank a GID: IPv4 first, a link-local address last because no router forwards it, and then RoCE v2 first."""
        return not gid.startswith(_IPV4), gid.startswith(_LINK_LOCAL), self._gid_type(index) != _ROCE_V2

    def _gid_type(self, index: int) -> str:
        """Return a GID's RoCE version. A card lists each address once per version, and only v2 is routable."""
        try:
            folder = SYSFS / self.name / "ports" / str(self.port) / "gid_attrs/types"
            return (folder / str(index)).read_text().strip()
        except OSError:
            return ""

    def __str__(self) -> str:
        return f"{self.name}:{self.port}:{self._gid_index} ({self.driver})"

    def check(self) -> None:
        """Raise EnvironmentProblem if the port has gone down or lost its address, or if the device is gone."""
        _try(f"querying the RDMA device {self.name}", self._find_port, self.port, self.port)
        if self._gid_at(self._gid_index) != self.gid:
            raise EnvironmentProblem(
                f"the RDMA device {self.name} has lost GID {self._gid_index}; restore its network interface's address"
            )

    def _gid_at(self, index: int) -> str:
        """Return an entry of the port's GID table, or an empty string if it is unused."""
        try:
            gid: str = self._context.query_gid(self.port, index).gid
        except PyverbsError:
            return ""
        return gid if gid.strip("0:") else ""

    def domain(self) -> Any:
        """Allocate a protection domain. Its queue pairs can access only the memory that is registered in it."""
        return _try("allocating a protection domain", PD, self._context)

    def completions(self, depth: int = 4096) -> Completions:
        """Create a completion queue. A card locks its memory: mlx5 takes 512 KiB for the default depth."""
        return Completions(self._context, min(depth, self._max_completions))

    def queue_pair(self, domain: Any, completions: Completions, access: int = NOTHING) -> QueuePair:
        """Create a reliable-connected (RC) queue pair, still unconnected. ``access`` is what its peer may do."""
        return QueuePair(self, domain, completions, access)

    def close(self) -> None:
        """Close the device, and with it all of its resources that are still open."""
        with _event_files_lock:
            self._context.close()

    # Helpers for QueuePair

    def _attributes(self, access: int, peer: Address | None = None, first_packet: int = 0) -> Any:
        attributes = QPAttr(port_num=self.port)
        attributes.qp_access_flags = access
        if peer is not None:
            attributes.dest_qp_num = peer.number
            attributes.path_mtu = self._mtu
            attributes.rq_psn, attributes.sq_psn = peer.first_packet, first_packet
            attributes.max_dest_rd_atomic = attributes.max_rd_atomic = min(self._reads, peer.reads)
            attributes.min_rnr_timer = 12
            attributes.timeout, attributes.retry_cnt, attributes.rnr_retry = _TIMEOUT, _RETRIES, 7
            if self._global or peer.is_global or peer.gid[:_SUBNET_CHARS] != self.gid[:_SUBNET_CHARS]:
                route = GlobalRoute(
                    dgid=GID(peer.gid),
                    sgid_index=self._gid_index,
                    hop_limit=_HOP_LIMIT,
                    traffic_class=self._traffic_class,
                )
                attributes.ah_attr = AHAttr(gr=route, dlid=peer.lid, is_global=1, port_num=self.port)
            else:
                attributes.ah_attr = AHAttr(dlid=peer.lid, is_global=0, port_num=self.port)
        return attributes


def _driver(name: str) -> str:
    """Return the name of a device's driver.

    Software devices have no driver link in sysfs. Among them, only rxe has a ``parent`` file.
    """
    try:
        return os.path.basename(os.readlink(SYSFS / name / "device/driver"))
    except OSError:
        return "rxe" if (SYSFS / name / "parent").exists() else "siw"


class DeviceMemory:
    """A page-aligned buffer with a fixed address, which devices can access once it is registered.

    Args:
        source: the size of a new buffer, or a mapped file.
    """

    def __init__(self, source: int | mmap.mmap) -> None:
        # The mapping is shared, because after a fork, a write could move a private page that the device still uses.
        # MADV_DONTFORK is no alternative: a child that frees this object would unmap whatever has taken its address.
        self.bytes = mmap.mmap(-1, max(1, source), flags=mmap.MAP_SHARED) if isinstance(source, int) else source
        self._export = (ctypes.c_char * len(self.bytes)).from_buffer(self.bytes)
        self.address = ctypes.addressof(self._export)
        self.size = len(self.bytes)


class Registration:
    """A buffer's registration in a protection domain, with the access that peers get. Verbs calls it a *memory region*.

    Attributes:
        key: the key that a peer needs to access the buffer (rkey).
        grant: a random number that identifies this registration. The key cannot, because a driver may reuse it. Nor
            could a counter, because it restarts with the agent.
        local_key: the key by which local work requests refer to the buffer (lkey).

    Raises:
        EnvironmentProblem: registration failed, most often because it would exceed the limit on locked memory.
    """

    def __init__(self, domain: Any, memory: DeviceMemory, access: int) -> None:
        self._registration = _try_locking(
            f"registering {memory.size} bytes", MR, domain, memory.size, LOCAL | access, address=memory.address
        )
        self.key: int = self._registration.rkey
        self.grant = 1 + secrets.randbits(62)
        self.local_key: int = self._registration.lkey

    def close(self) -> None:
        """Deregister the buffer. When this returns, no operation in flight can still access it.

        A device must not report a deregistration as complete while it is still accessing the region (IBTA 1.4, 10.6.6).
        """
        _try("deregistering a memory region", self._registration.close)


class Completions:
    """A completion queue, which can be polled or waited on.

    Attributes:
        queue: the underlying pyverbs queue.
        descriptor: a file descriptor that becomes readable at the first completion after a call of `arm`.
    """

    def __init__(self, context: Any, depth: int) -> None:
        with _event_files_lock:
            before = _event_files()
            self._channel = _try("creating a completion channel", CompChannel, context)
            (self.descriptor,) = _event_files() - before
        try:
            self.queue = _try_locking("creating a completion queue", CQ, context, depth, None, self._channel, 0)
        except EnvironmentProblem:
            with _event_files_lock:
                self._channel.close()
            raise
        self._armed, self._readable = False, select.poll()
        self._readable.register(self.descriptor, select.POLLIN)

    def arm(self) -> None:
        """Make the descriptor readable at the next completion. The caller must poll once more before it sleeps."""
        if not self._armed:
            self.queue.req_notify()
            self._armed = True

    def awake(self) -> None:
        """Consume the completion event. Call this after the descriptor has become readable."""
        self._channel.get_cq_event(self.queue)
        self.queue.ack_events(1)
        self._armed = False

    def rearm(self) -> None:
        """Consume the completion event if there is one, and `arm` the queue."""
        if self._armed and self._readable.poll(0):
            self.awake()
        self.arm()

    def close(self) -> None:
        """Destroy the completion queue. Its queue pairs must be closed first."""
        self.queue.close()
        with _event_files_lock:
            self._channel.close()


def _event_files() -> set[int]:
    """Return the descriptors of this process's completion channels, from /proc, because pyverbs hides them."""
    found = set()
    for entry in os.listdir("/proc/self/fd"):
        try:
            if "infinibandevent" in os.readlink(f"/proc/self/fd/{entry}"):
                found.add(int(entry))
        except OSError:
            continue
    return found


class QueuePair:
    """One end of a reliable RDMA connection.

    Attributes:
        domain: its protection domain.
        access: the access flags that say what the peer may do through this queue pair.
    """

    def __init__(self, device: Device, domain: Any, completions: Completions, access: int) -> None:
        self._device = device
        self.domain, self.access = domain, access
        capabilities = QPCap(max_send_wr=_SEND_QUEUE_DEPTH, max_recv_wr=1, max_send_sge=1, max_recv_sge=1)
        wanted = QPInitAttr(
            qp_type=_e.IBV_QPT_RC, scq=completions.queue, rcq=completions.queue, cap=capabilities, sq_sig_all=0
        )
        self._pair = _try_locking("creating a queue pair", QP, domain, wanted, device._attributes(access))
        self._first_packet = secrets.randbits(24)
        self.post: Callable[[Any], None] = self._pair.post_send
        """Posts a work request, together with those that are chained to it."""

    @property
    def number(self) -> int:
        """The queue pair's number, which is unique on its device."""
        return int(self._pair.qp_num)

    def address(self) -> Address:
        """Return the address that the peer connects to.

        The address includes the first packet sequence number, which changes at each reset so that packets of an earlier
        connection are rejected.
        """
        device = self._device
        return Address(device.gid, device._lid, self.number, self._first_packet, device._reads, device._global)

    def reset(self) -> None:
        """Reset the connection. Once this returns, its unfinished operations never take effect."""
        _try("resetting a queue pair", self._pair.modify, QPAttr(qp_state=_e.IBV_QPS_RESET), _e.IBV_QP_STATE)
        self._first_packet = secrets.randbits(24)

    def connect(self, peer: Address) -> None:
        """Connect to a peer, through the states RESET, INIT, RTR and RTS. The peer gets the rights in `access`."""
        attributes = self._device._attributes(self.access, peer, self._first_packet)
        _try("connecting a queue pair", self._pair.to_rts, attributes)

    def allow(self, access: int) -> None:
        """Change what the peer may do, without interrupting the connection (Mu, section 5.2)."""
        self.access = access
        attributes = QPAttr()
        attributes.qp_access_flags = access
        _try("changing a queue pair's access flags", self._pair.modify, attributes, _e.IBV_QP_ACCESS_FLAGS)

    @property
    def working(self) -> bool:
        """Whether the queue pair is connected and has not entered the error state, as it does after a rejection."""
        state, _ = self._pair.query(_e.IBV_QP_STATE)
        return bool(state.qp_state == _e.IBV_QPS_RTS)

    def close(self) -> None:
        """Destroy the queue pair."""
        self._pair.close()


def request(opcode: int, local: tuple[int, int, int], signalled: bool = True, then: Any = None) -> Any:
    """Create a work request that can be posted repeatedly. `set_target` or `set_swap` sets its remote address.

    Args:
        opcode: `GET`, `PUT` or `SWAP`.
        local: the address, length and local key of the buffer that is sent or that receives the response.
        signalled: whether a success generates a completion.
        then: the next work request in the same list.
    """
    return SendWR(
        opcode=opcode,
        num_sge=1,
        sg=[SGE(*local)],
        send_flags=_e.IBV_SEND_SIGNALED if signalled else 0,
        next_wr=then,
    )


def set_target(work_request: Any, address: int, key: int) -> None:
    """Set the remote address and key of a `GET` or `PUT` work request."""
    work_request.set_wr_rdma(key, address)


def set_swap(work_request: Any, address: int, key: int, expected: int, new: int) -> None:
    """Set the remote address and key of a `SWAP` work request, and its expected and new values."""
    work_request.set_wr_atomic(key, address, expected, new)
