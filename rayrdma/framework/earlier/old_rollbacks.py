"""The rule by which release 0.2.0 compared the results in a rollback. Its stored commands are replayed under it."""

from __future__ import annotations

from contextlib import suppress

from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.values import load_own
from rayrdma.framework.core.state_machine.outcomes import MAX_RESULT_BYTES, is_equal_result


def was_reproduced(original: bytes | None, replayed: bytes | None) -> bool:
    """Do what `is_reproduced` does, but ignore large results, and the order of a list or tuple."""
    if original is None or replayed is None:
        return original is replayed
    if len(original) > MAX_RESULT_BYTES or is_equal_result(original, replayed):
        return True
    with suppress(Exception):  # a result that cannot be loaded counts as different
        first, second = load_own(original), load_own(replayed)
        if type(first) in (list, tuple) and type(second) in (list, tuple):
            return sorted(map(digest, first)) == sorted(map(digest, second))
    return False
