"""A cost model of a NIC's connection cache: the expected time of an operation, given the number of connections.

This is a model, not a measurement; it uses no RDMA device. Connections have a cost because a NIC keeps the state of
each one (its queue pair context and permissions) in host memory and caches only part of it on the chip: "a QP context
cache miss can trigger an additional PCIe round trip" (Kong et al., Understanding RDMA Microarchitecture Resources for
Performance Isolation, NSDI 2023, section 2.3).

The defaults are only orders of magnitude, which is why they are parameters:

* ``entries``, 1,024. Vendors do not publish this figure. ScalaRNIC (ISCAS 2023) finds a commercial NIC 47 % slower with
  a few thousand connections. According to eRPC (Kalia et al., NSDI 2019), a connection takes about 375 bytes and the
  chip caches about 2 MB, which would be 5,000 connections if it cached nothing else.
* ``hit_ns``, 2,000. A small one-sided READ or compare-and-swap on an idle network takes about 2 microseconds.
* ``miss_ns``, 1,000. Both ends must fetch the state over PCIe. According to Storm (Novakovic et al., SYSTOR 2019), each
  fetch adds 300 to 400 ns on an unloaded system and several microseconds on a loaded one.

Storm also finds that newer NICs handle the connections of a single rack well, so the argument concerns larger systems.

The model assumes that each operation picks a connection uniformly at random. The hit probability is then entries /
connections under any eviction policy. Visiting the neighbours round-robin, as Hybrid Ben-Or does, is worse: under LRU
every operation would miss. The model therefore underestimates the cost of a complete graph.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from rayrdma.model.errors import UsageError


@dataclass(frozen=True)
class NicCache:
    """The size of a NIC's connection cache, and the cost of a hit and of a miss.

    Attributes:
        entries: the number of connection states that the cache holds; 0 means no cache.
        hit_ns: the round-trip time of an operation when both NICs have cached its connection state.
        miss_ns: the extra time when the NICs must fetch the state.
    Raises:
        UsageError: a value is negative, infinite or NaN, or ``hit_ns`` is 0.
    """

    entries: int = 1024
    hit_ns: float = 2000.0
    miss_ns: float = 1000.0

    def __post_init__(self) -> None:
        for name, value in (("entries", self.entries), ("hit_ns", self.hit_ns), ("miss_ns", self.miss_ns)):
            if not 0 <= value < math.inf:
                raise UsageError(f"{name} of a NIC's cache must be 0 or more, not {value}")
        if not self.hit_ns:
            raise UsageError("hit_ns of a NIC's cache must be more than 0: an operation takes some time")

    def miss_rate(self, connections: int) -> float:
        """Return the fraction of operations whose connection state is not in the cache."""
        return max(0.0, 1 - self.entries / connections) if connections else 0.0

    def operation_ns(self, connections: int) -> float:
        """Return the expected time of one operation, in nanoseconds.

        With zero connections, an operation stands for a request and a response over a single unconnected queue pair,
        which is always cached. That exchange takes 2 message delays, like a memory operation, so it costs one hit.
        """
        return self.hit_ns + self.miss_rate(connections) * self.miss_ns
