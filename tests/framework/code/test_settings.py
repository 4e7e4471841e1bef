"""An actor keeps its decimal context. Other settings of a process are refused or reported."""

import asyncio
import decimal
import importlib
import os
import sys
import time
from decimal import Decimal

import numpy as np
import pytest

import rayrdma
from rayrdma.framework.construction.constructor import construct
from rayrdma.framework.core.serde.digest import digest
from rayrdma.testing import SimulatedCluster

POOLS = pytest.mark.parametrize("pool", [None, "pool"])


class Till:
    def __init__(self, rounding=None):
        if rounding:
            self.configure(rounding)

    def configure(self, rounding):
        decimal.getcontext().rounding = rounding

    def cents(self):
        return str(Decimal("0.125").quantize(Decimal("0.01")))


@pytest.mark.slow
@POOLS
@pytest.mark.parametrize("in_constructor", [True, False])
def test_the_decimal_context_survives_failures_and_stays_in_its_actor(pool, in_constructor):
    with SimulatedCluster() as cluster:
        create = rayrdma.replicated(Till).options(pool=pool)
        till = create.options(name="till").remote(decimal.ROUND_HALF_UP if in_constructor else None)
        other = create.options(name="other").remote()
        if not in_constructor:
            till.configure(decimal.ROUND_HALF_UP)
        for disturb in int, lambda: cluster.kill_leader(till), cluster.restart:
            disturb()
            assert (till.cents(), other.cents(), Till().cents()) == ("0.13", "0.12", "0.12")
        assert not till.status().nondeterministic


class WaitingTill(Till):
    async def cents_later(self):
        await asyncio.sleep(1)
        return self.cents()

    @classmethod
    def migrate(cls, old):
        return cls()


def test_coroutines_and_upgrades_keep_the_decimal_context():
    with SimulatedCluster():
        till = rayrdma.replicated(Till).remote(decimal.ROUND_HALF_UP)
        till.upgrade(WaitingTill)
        assert till.cents_later() == "0.13"


@POOLS
def test_a_decimal_context_that_an_imported_module_sets_is_kept(tmp_path, monkeypatch, pool):
    (tmp_path / "till_settings.py").write_text("import decimal\ndecimal.getcontext().prec = 3\n")
    (tmp_path / "thirds.py").write_text(
        "import decimal, till_settings\nclass Thirds:\n    def one(self):\n        return str(decimal.Decimal(1) / 3)\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    try:
        with decimal.localcontext(), SimulatedCluster():
            thirds = rayrdma.replicated(importlib.import_module("thirds").Thirds).options(pool=pool).remote()
            decimal.getcontext().prec = 28
            assert thirds.one() == "0.333"
    finally:
        del sys.modules["thirds"], sys.modules["till_settings"]


def test_an_error_mode_that_a_module_sets_for_numpy_is_refused(tmp_path, monkeypatch):
    (tmp_path / "strict_sums.py").write_text("import numpy\nnumpy.seterr(all='raise')\nclass Sums:\n    pass\n")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        with np.errstate(), pytest.raises(rayrdma.UsageError, match=r"^strict_sums sets NumPy's error mode when it is"):
            construct(importlib.import_module("strict_sums").Sums, (), {})
    finally:
        del sys.modules["strict_sums"]


def test_a_changed_default_context_applies(monkeypatch):
    monkeypatch.setattr(decimal.DefaultContext, "rounding", decimal.ROUND_HALF_UP)
    with SimulatedCluster():
        assert rayrdma.replicated(Till).remote().cents() == "0.13"


class Divider:
    def __init__(self, digits):
        self.set_digits(digits)

    def set_digits(self, digits):
        decimal.getcontext().prec = digits

    def digits(self):
        return len(str(decimal.Decimal(1) / 3)) - 2


def test_the_standard_precision_overrides_a_changed_default(monkeypatch):
    decimal.getcontext()  # otherwise this thread would keep the changed default
    monkeypatch.setattr(decimal.DefaultContext, "prec", 6)
    with SimulatedCluster():
        divider = rayrdma.replicated(Divider).remote(28)
        assert divider.digits() == 28
        for digits in 10, 28:
            divider.set_digits(digits)
            assert divider.digits() == digits


def test_the_context_is_no_part_of_a_digest_because_stored_digests_lack_it():
    assert digest(construct(Till, (decimal.ROUND_HALF_UP,), {})) == digest(Till())


def set_time_zone():
    os.environ["TZ"] = "Asia/Tokyo"
    time.tzset()


class Configuring:
    def __init__(self, configure):
        configure()

    def raise_on_division(self):
        np.seterr(divide="raise")


@pytest.mark.parametrize(
    ("configure", "name"), [(set_time_zone, "the time zone"), (lambda: np.seterr(divide="raise"), "NumPy's error mode")]
)
def test_a_constructor_that_changes_another_setting_is_refused(configure, name):
    before = time.localtime(0), np.geterr()
    with pytest.raises(rayrdma.UsageError, match=f"^Configuring.__init__ changes {name}, but runs in this process"):
        construct(Configuring, (configure,), {})
    assert (time.localtime(0), np.geterr()) == before


def test_a_constructor_may_silence_numpy():
    with np.errstate():
        assert construct(Configuring, (lambda: np.seterr(all="ignore"),), {})


def test_a_method_that_changes_another_setting_is_refused():
    with np.errstate(), SimulatedCluster(), pytest.raises(rayrdma.UsageError, match="changes NumPy's error mode"):
        rayrdma.replicated(Configuring).remote(int).raise_on_division()
