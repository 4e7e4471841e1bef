"""The interface that every transport implements: one process's connection to one memory.

A connection carries one operation at a time, and the process queues the others. If the transport can complete an
operation within the call, it returns the response. Otherwise it returns ``PENDING``, and the process polls for the
response.

A *memory* is a store of registers, grouped into *regions* that each have their own access permission.
"""

from __future__ import annotations

from enum import Enum
from typing import Any, Final, Literal, Protocol

from rayrdma.model.operations import Kind


class _PendingAnswer(Enum):
    PENDING = "pending"


PENDING: Final = _PendingAnswer.PENDING
Pending = Literal[_PendingAnswer.PENDING]


class Call(Protocol):
    """The fields of a memory operation that a transport needs."""

    @property
    def kind(self) -> Kind:
        """The type of the operation, such as a read, a write or a permission change."""

    @property
    def region(self) -> str:
        """The name of the memory region that the operation accesses."""

    @property
    def register(self) -> int:
        """The index of the register within the region; 0 for an operation on the whole region."""

    @property
    def argument(self) -> Any:
        """The operation's argument, which depends on its kind.

        For a write it is the value, for a permission change the new permission, and for a compare-and-swap the pair
        (expected, new). For a range read it is the number of registers, and for a range write the values.
        """


class Connection(Protocol):
    """One process's connection to one memory.

    A crashed memory never responds, so an operation on it stays ``PENDING`` forever. If the connection is lost,
    ``lost`` gives the reason. The operation then stays ``PENDING`` too, because it is unknown whether it took effect.
    """

    transport: str

    @property
    def lost(self) -> str | None:
        """The reason why the connection is permanently lost, or None if it is not known to be lost."""

    @property
    def refused(self) -> int:
        """The number of operations that the RDMA device itself has rejected; 0 for transports without a device."""

    @property
    def queue_pairs(self) -> int:
        """The number of RDMA queue pairs that the connection uses; 0 for transports without a device."""

    def start(self, instance: int) -> None:
        """Tag all further operations with ``instance``, the number of the protocol run that they belong to.

        An operation that is in flight keeps its old number.
        """

    def post(self, operation: Call) -> Any | Pending:
        """Issue an operation. Return its response, or ``PENDING`` if it is still in flight."""

    def poll(self) -> Any | Pending:
        """Return the response to the operation in flight, or ``PENDING`` if there is none yet."""

    def close(self) -> None:
        """Release the connection's resources."""
