"""The savepoint of a pooled actor that is too slow to pickle around a call, because all members would wait.

A fork holds the state from before the call, and is read only if the call has to be rolled back. After the call, only
the attributes that it has assigned are pickled. They are where a lock, a file or a generator usually enters a state.
"""

from __future__ import annotations

import pickle

from msgspec.structs import replace

from rayrdma.replication.consensus.interface import BackgroundCall
from rayrdma.replication.pools.member_record import MemberRecord
from rayrdma.replication.pools.member_table import MemberTable
from rayrdma.replication.pools.members import Member
from rayrdma.replication.serde.paths import attributes_of
from rayrdma.replication.serde.state import is_smaller

MAX_PROBED_BYTES = 1 << 16
"""How much of each assigned attribute is pickled."""


class ForkedSavepoint:
    """A member's state from before a call.

    Attributes:
        record: the member's record from before the call. Its state is outdated until `complete` is called.
    """

    def __init__(self, pool: MemberTable, member: Member) -> None:
        self._pool, self._member = pool, member
        self._call: BackgroundCall | None = None
        if member.calls_since_pickle:
            self._call = pool.serialize_in_background(member, lambda: [member.pickled()])
        if self._call is None:
            pool.pack(member)
        self.record: MemberRecord = replace(member.record, mail=member.outbox.snapshot())
        self._mark, self._attributes = member.mark(), attributes_of(member.value)

    def complete(self) -> None:
        """Wait for the fork, and put its pickle into `record`. If it has failed, put the calls to replay there."""
        call, self._call = self._call, None
        if call is None:
            return
        if size := self._pool.wait_for_pickle(self._member, call):
            self.record.state = call.read(0, size)
        else:
            self.record.since = pickle.dumps(self._mark.calls[: self._mark.length])

    def may_be_unpicklable(self, member: Member) -> bool:
        """Return whether the call has assigned a value that cannot be pickled. The state's pickle may omit it."""
        try:
            with self._pool.pickling(member):
                for name, value in attributes_of(member.value).items():
                    if value is not self._attributes.get(name):
                        is_smaller(value, MAX_PROBED_BYTES)
        except Exception:
            return True
        return False
