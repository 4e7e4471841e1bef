"""A refusal that names many of the user's functions still reaches its caller whole."""

import pytest

from rayrdma import UsageError
from rayrdma.framework.core.serde.calls import unpack
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.dry_run import pack_refusal


def test_a_long_usage_error_keeps_its_class_and_its_remedy():
    names = ", ".join(f"Shop.process_step_{number}" for number in range(100))
    (packed,), _ = load(pack_refusal(UsageError(f"it edits {names}; pass let_finish=True")))
    with pytest.raises(UsageError, match=r"pass let_finish=True$"):
        unpack(packed)
