"""The savepoint of a pooled actor that is too slow to pickle around a call, because all members would wait.

A fork holds the state from before the call, and is read only if the call has to be rolled back. After the call, only
the attributes that it has assigned are pickled. They are where a lock, a file or a generator usually enters a state.
"""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from rayrdma.replication.consensus.interface import BackgroundCall
from rayrdma.replication.pools.member_record import MemberRecord
from rayrdma.replication.pools.member_table import MemberTable
from rayrdma.replication.pools.members import Member
from rayrdma.replication.serde.paths import attributes_of
from rayrdma.replication.serde.state import is_smaller
from rayrdma.replication.serde.values import check_copyable

MAX_PROBED_BYTES = 1 << 16
"""If the assigned attributes have this size, the whole state is pickled instead."""


class ForkedSavepoint:
    """A member's state from before a call.

    Attributes:
        record: the member's record from before the call. Its state is outdated until `complete` is called.
    """

    def __init__(self, pool: MemberTable, member: Member) -> None:
        self._pool, self._member = pool, member
        self._call: BackgroundCall | None = None
        if member.calls_since_pickle and member.can_fork is not False:
            self._call = pool.serialize_in_background(member, lambda: [member.pickled()])
        if self._call is None:
            pool.pack(member)
        self.record: MemberRecord = replace(member.record, mail=member.outbox.snapshot())
        self._attributes = attributes_of(member.value).values()

    def complete(self) -> bool:
        """Wait for the fork, and put its pickle into `record`. Return False if it has failed."""
        if self._call is None:
            return True
        if size := self._pool.wait_for_pickle(self._member, self._call):
            self.record.state = self._call.read(0, size)
        else:
            self._member.can_fork = False
        return bool(size)

    def needs_full_check(self, member: Member) -> bool:
        """Return whether the call has assigned a value that is large or cannot be copied.

        Only the whole state's pickle shows whether that matters, because ``__getstate__`` may omit the value.
        """
        earlier = {*map(id, self._attributes)}
        assigned = [value for value in attributes_of(member.value).values() if id(value) not in earlier]
        with suppress(Exception), self._pool.pickling(member):
            if is_smaller(assigned, MAX_PROBED_BYTES):
                check_copyable(assigned)
                return False
        return True
