"""``pool=`` and `rayrdma.transaction` work, and so do their former names ``shares=`` and `rayrdma.together`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

import rayrdma
from rayrdma.actors.replicated.api.replicated_class import ReplicatedClass

pytestmark = pytest.mark.filterwarnings("error::DeprecationWarning:rayrdma")


class Tally:
    def add(self) -> int:
        return 1


def decorator(**options: Any) -> str | None:
    return rayrdma.replicated(**options)(Tally)._shares


def class_options(**options: Any) -> str | None:
    return rayrdma.replicated(Tally).options(**options)._shares


def primitive(**options: Any) -> str | None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ReplicatedClass, "remote", lambda self, *args: self)
        return rayrdma.Counter(**options)._actor._shares


@pytest.mark.parametrize("pool_of", [decorator, class_options, primitive])
def test_both_names_select_the_pool(pool_of: Callable[..., str | None]) -> None:
    assert pool_of(pool="bank") == pool_of(shares="bank") == pool_of(pool="bank", shares="bank") == "bank"
    assert pool_of(pool=None) is pool_of(shares=None) is None
    with pytest.raises(rayrdma.UsageError, match=r"^pool='a' conflicts with shares='b', .*\. Remove shares=\.$"):
        pool_of(pool="a", shares="b")


def test_none_is_a_value_for_a_primitive() -> None:
    assert primitive() == "default"
    with pytest.raises(rayrdma.UsageError, match=r"^pool=None conflicts with shares='b'"):
        primitive(pool=None, shares="b")


def test_together_is_transaction() -> None:
    assert rayrdma.together is rayrdma.transaction
    assert {"together", "transaction"} <= set(rayrdma.__all__)


def test_both_names_lead_to_the_same_pool(clean_world: Any) -> None:
    new, old = rayrdma.Counter(pool="bank"), rayrdma.replicated(shares="bank")(Tally).remote()
    assert rayrdma.transaction((new.add, 2), old.add) == [2, 1]
    new.stop()
    old.stop()
