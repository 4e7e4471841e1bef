"""The memory's end of one queue pair, and the rule that ties a connection to one grant.

A remote key is a capability, never a version. A driver may hand a deregistered key out again, and Linux's mlx5 does so
at the next registration of a similar size. A process that missed the end of its grant could then use its old key in a
later grant, after other processes or another instance have used the region.

Each grant therefore has its own protection domain. When the grant ends, its queue pair is *retired*: it stays connected
in the old domain, in which nothing is ever registered again. The device rejects whatever arrives there, whatever its
key. The process gets a queue pair in the next domain only together with the keys of that domain.

Resetting the queue pair would be as safe, but its packets would then be dropped. The process would wait for a timeout
and be left with an unknown outcome, whereas a rejection is prompt and certain.
"""

from __future__ import annotations

from typing import Any

from .device import Completions, Device, QueuePair
from .handshake import Address


class Endpoint:
    """A queue pair to one process, and the protection domain of that process's current or next grant.

    Args:
        domain: a domain that is shared with other endpoints. Such an endpoint must never be retired.
    """

    def __init__(self, device: Device, domain: Any = None) -> None:
        self._device, self._domain = device, domain
        self.pair: QueuePair | None = None

    @property
    def domain(self) -> Any:
        """The domain in which to register. It is allocated on demand, so that `retire` cannot fail."""
        if self._domain is None:
            self._domain = self._device.domain()
        return self._domain

    @property
    def is_retired(self) -> bool:
        """Whether the process must reconnect before it can use a key."""
        return self.pair is not None and self.pair.domain is not self._domain

    def retire(self) -> None:
        """Make the queue pair reject all future keys. The caller has closed all registrations in the domain."""
        if self.pair is not None and not self.is_retired:
            self._domain = None  # the queue pair owns it from now on

    def connect(self, peer: Address, completions: Completions, access: int, has_current_keys: bool) -> Address:
        """Connect or reconnect the queue pair. Unfinished operations of its previous connection never take effect.

        Args:
            has_current_keys: whether the reply replaces the process's keys. If not, the queue pair starts retired.
        """
        if self.is_retired or not has_current_keys:
            self.drop_pair()
        if self.pair is None:
            domain = self.domain if has_current_keys else self._device.domain()
            self.pair = self._device.queue_pair(domain, completions, access)
        else:
            self.pair.reset()
            self.pair.access = access
        self.pair.connect(peer)
        return self.pair.address()

    def drop_pair(self) -> None:
        """Destroy the queue pair, and its domain if it was retired."""
        if self.pair is not None:
            self.pair.close()
            if self.is_retired:
                self.pair.domain.close()
            self.pair = None

    def close(self) -> None:
        """Release the domain. Drop the queue pair and close the registrations first."""
        if self._domain is not None:
            self._domain.close()
