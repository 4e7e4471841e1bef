"""A watch of an actor that its pool cannot load raises the reason, instead of retrying forever."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from rayrdma.framework.api.handle import Handle
from rayrdma.framework.caller.refs.pooled_ref import PooledRef
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.serde.calls import pack_exception
from rayrdma.framework.core.serde.references import noting_pending
from rayrdma.framework.spec.arguments import pack_checked_arguments


class Unloadable(PooledRef):
    """A member that is still in its pool. As in a real pool, only a command reveals why it cannot be loaded."""

    log = SimpleNamespace(spec=SimpleNamespace(birth="pool"))

    def __init__(self) -> None:
        reads = {"count": True}
        self.name, self.method_suffix, self.waits = "tally", "@0", 0
        self.spec = SimpleNamespace(
            reads=reads,
            is_read_only=reads.get,
            skips_log=reads.get,
            pack=pack_checked_arguments,
            pack_call=partial(noting_pending, pack_checked_arguments),
            origin="0",
        )
        self.spec.is_property = lambda name: False
        self.callers = SimpleNamespace(call=self.call, new_blob=None)

    def call(self, method: str, arguments: bytes, reads: bool, *_: Any) -> bytes:
        return pack_exception(NotHere() if reads else ModuleNotFoundError("No module named 'shop'"))

    def wait(self, call: WaitCall, timeout: float) -> bytes:
        self.waits += 1
        assert self.waits < 10, "it retries forever"
        return pack_exception(NotHere())

    def follow(self, timeout: float | None = None) -> Unloadable:
        return self


def test_on_change_raises_why_the_pool_cannot_load_the_actor() -> None:
    with pytest.raises(ModuleNotFoundError, match="shop"):
        Handle(Unloadable()).count.on_change(print)
