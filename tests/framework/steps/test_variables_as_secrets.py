"""The value of a declared variable, or of one that the user's code reads, is masked whatever its name and shape."""

import os

import pytest

import rayrdma
from rayrdma.testing import SimulatedCluster


@rayrdma.step
def charge():
    raise ValueError(f"rejected {os.environ['SHOP']} in {os.environ['SHOP_REGION']}")


@rayrdma.step
def charge_indirectly():
    everything = {name.lower(): value for name, value in dict(os.environ).items()}
    raise ValueError(f"rejected {everything['shop']} in {everything['shop_region']}")


class Payments:
    async def pay(self, how):
        try:
            await (charge() if how == "read" else charge_indirectly())
        except ValueError as error:
            return str(error)


@pytest.mark.parametrize(("how", "shown"), [("read", "***"), ("declared", "***"), ("neither", "open sesame")])
def test_a_value_without_a_telling_name_or_shape_is_masked(monkeypatch, how, shown):
    variables = {"SHOP": "open sesame", "SHOP_REGION": "eu-west-1"}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with SimulatedCluster():
        options = {"runtime_env": {"env_vars": variables}} if how == "declared" else {}
        assert rayrdma.replicated(Payments).options(**options).remote().pay(how) == f"rejected {shown} in eu-west-1"


@rayrdma.step
def reject(name):
    raise ValueError(os.environ[name])


class Plans:
    async def check(self, name):
        try:
            await reject(name)
        except ValueError as error:
            return str(error)


@pytest.mark.parametrize(
    ("name", "value", "shown"),
    [("DEFAULT_PLAN", "enterprise", "enterprise"), ("LIMIT", "10000000", "10000000"), ("DB_PASS", "swordfish", "***")],
)
def test_a_word_or_a_number_is_masked_only_under_a_name_that_suggests_a_secret(monkeypatch, name, value, shown):
    monkeypatch.setenv(name, value)
    with SimulatedCluster():
        assert rayrdma.replicated(Plans).remote().check(name) == shown
