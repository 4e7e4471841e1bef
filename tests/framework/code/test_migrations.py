"""The same migration never runs twice on one state."""

import ast
import importlib
import inspect
import sys
import tempfile
from pathlib import Path

import msgspec
import pytest

import rayrdma
from rayrdma.framework.code.bundle import bundle_class, bundle_upgrade
from rayrdma.framework.code.converted_names import conversions_in
from rayrdma.framework.code.migrations import migrations_of
from tests.framework.tally_versions import Counts, Pairs
from tests.simulated import restart_cluster


class Euros:
    def __init__(self):
        self.amount = 5

    def balance(self):
        return self.amount


class Cents(Euros):
    @classmethod
    def migrate(cls, old):
        new = cls.__new__(cls)
        new.amount = cls.convert(old["amount"])
        return new

    @staticmethod
    def convert(amount):
        return 100 * amount


class Later(Cents):
    def currency(self):
        return "EUR"


class Tidied(Euros):
    pass


class OtherHelper(Cents):
    @staticmethod
    def convert(amount):
        return 10 * amount


class WithBonus(Euros):
    @classmethod
    def migrate(cls, old):
        new = cls.__new__(cls)
        new.amount = old["amount"]
        if "has_bonus" not in old:
            new.amount, new.has_bonus = old["amount"] + 1, True
        return new


class Noted(Euros):
    @classmethod
    def migrate(cls, old):
        new = cls.__new__(cls)
        new.amount = old["amount"]
        new.notes = {}
        return new


class KeepsConversion(Cents):
    @classmethod
    def migrate(cls, old):
        new = cls.__new__(cls)
        new.amount = cls.convert(old["amount"])
        new.currency = "EUR"
        return new


class KeepsReset(Euros):
    @classmethod
    def migrate(cls, old):
        new = cls.__new__(cls)
        new.amount = old["amount"]
        new.notes = {}
        new.tags = set()
        return new


class KeepsCopies(Euros):
    @classmethod
    def migrate(cls, old):
        new = cls.__new__(cls)
        new.amount = old["amount"]
        new.notes = old["notes"]
        new.tags = set()
        return new


def runs(*releases):
    """Return for each upgrade through some releases whether it calls migrate."""
    code, found = bundle_class(releases[0], {}), []
    for release in releases[1:]:
        code = bundle_upgrade(release, {}, code)
        found.append(code.migrates)
    return found


@pytest.mark.sampled
@pytest.mark.parametrize("pool", [None, "banks"])
def test_a_migration_that_stays_in_later_releases_runs_once_even_across_a_restart(world, pool):
    rayrdma.init(world.disk.path)
    bank = rayrdma.replicated(Euros).options(name="bank", pool=pool).remote()
    bank.upgrade(Cents)
    restart_cluster(world)
    rayrdma.init(world.disk.path)
    bank = rayrdma.get_actor("bank")
    bank.upgrade(Later)
    assert bank.balance() == 500


def test_an_upgrade_reports_that_it_has_called_migrate(simulated_cluster, caplog):
    bank = rayrdma.replicated(Euros).options(name="bank").remote()
    for release in Cents, Later, Tidied:
        bank.upgrade(release)
    (message,) = (each for each in caplog.messages if "migrate" in each)
    assert message.startswith("Cents.migrate has converted the state of 'bank'")


MIGRATION = inspect.getsource(Cents).partition("\n")[2]


@pytest.fixture
def deploy(tmp_path, monkeypatch):
    """Return a function that imports a release of `Euros` with more members."""

    def load(members=""):
        folder = Path(tempfile.mkdtemp(dir=tmp_path))
        (folder / "bank.py").write_text(inspect.getsource(Euros) + members)
        monkeypatch.syspath_prepend(folder)
        sys.modules.pop("bank", None)
        return importlib.import_module("bank").Euros

    yield load
    sys.modules.pop("bank", None)


def test_a_rollback_is_refused_if_only_the_older_actors_of_a_pool_have_had_its_migration(simulated_cluster, deploy):
    older = rayrdma.replicated(deploy()).options(name="older", pool="banks").remote()
    pool = rayrdma.get_actor("rayrdma.pool.banks")
    pool.upgrade(deploy(MIGRATION))
    pool.upgrade(third := deploy("    currency = 'cent'"))
    younger = rayrdma.replicated(third).options(name="younger", pool="banks").remote()
    with pytest.raises(rayrdma.UsageError, match=r"'younger' was created by a version that follows .*; remove migrate"):
        pool.upgrade(deploy(MIGRATION))
    assert (older.balance(), younger.balance()) == (500, 5)


@pytest.mark.parametrize(
    ("releases", "expected"),
    [
        ((Cents, Later), [False]),  # the constructor has created the state in the new form
        ((Euros, Later), [True]),
        ((Euros, Cents, Tidied, Later, WithBonus), [True, False, False, True]),
        ((Euros, Noted, KeepsCopies), [True, True]),
        ((Euros, KeepsConversion), [True]),
        ((Cents, Tidied, KeepsConversion), [False, True]),
        ((Counts, Pairs, Counts, Pairs), [True, True, True]),  # each undoes the other
    ],
)
def test_a_migration_runs_only_if_the_state_has_not_had_it(releases, expected):
    assert runs(*releases) == expected


@pytest.mark.parametrize(
    ("releases", "reason"),
    [((Cents, WithBonus, Cents), "another migration has followed it"), ((Cents, OtherHelper), "uses has changed")],
)
def test_a_migration_that_may_or_may_not_be_due_is_refused(releases, reason):
    with pytest.raises(rayrdma.UsageError, match=f"^nothing was upgraded, .*{reason}; remove migrate"):
        runs(Euros, *releases)


@pytest.mark.parametrize(("first", "edited"), [(Cents, KeepsConversion), (Noted, KeepsReset)])
def test_an_edited_migration_that_keeps_an_old_conversion_is_refused(first, edited):
    with pytest.raises(rayrdma.UsageError, match=r"migrate was edited, and line \d+ \w+ \w+, as the previous"):
        runs(first, edited)


def test_the_conversions_of_a_version_that_a_release_has_stored_count():
    code = bundle_class(Pairs, {})
    assert code.conversions
    assert msgspec.structs.replace(code, conversions=()).past_conversions == {*code.conversions}


@pytest.mark.parametrize("releases", [(Cents, Later), (Tidied, Cents)])
def test_a_rollback_across_a_migration_needs_one_that_converts_the_state_back(releases):
    with pytest.raises(rayrdma.UsageError, match="give it a migrate that converts the state back"):
        runs(Euros, *releases, Euros)


def test_the_migration_of_a_version_that_a_release_has_stored_counts():
    class LaterBonus(WithBonus):
        pass

    stored = msgspec.structs.replace(bundle_class(WithBonus, {}), migrations=())
    assert not bundle_upgrade(LaterBonus, {}, stored).migrates


STEPS = """
import dataclasses

@dataclasses.dataclass
class Record:
    size: int = 1

class Steps:
    @classmethod
    def apply(cls, old):
        return cls.scale(old["amount"])

    @staticmethod
    def scale(amount):
        return amount * 1

class Bank:
    def __init__(self, amount=5):
        self.amount = amount + 0

    @classmethod
    def create(cls, amount):
        return cls(amount)

    @classmethod
    def migrate(cls, old):
        return RESULT
"""


@pytest.mark.parametrize(
    ("result", "edit", "is_helper"),
    [
        ("cls(Steps.apply(old))", ("* 1", "* 100"), True),
        ("cls(Steps().apply(old))", ("* 1", "* 100"), True),
        ("cls(old['amount'])", ("+ 0", "* 100"), True),
        ("cls.create(old['amount'])", ("+ 0", "* 100"), True),
        ("cls()", ("+ 0", "* 100"), False),
        ("cls.__new__(cls)", ("+ 0", "* 100"), False),
        ("cls(Record(old['amount']))", ("size: int = 1", "size: int = 1; name: str = ''"), False),
    ],
)
def test_the_methods_that_a_migration_calls_are_its_helpers(result, edit, is_helper):
    def migrations(source):
        exec(source.replace("RESULT", result), script := {"__name__": "__main__"})
        return migrations_of(script["Bank"], b"source")

    assert (migrations(STEPS) != migrations(STEPS.replace(*edit))) == is_helper


@pytest.mark.parametrize(
    ("first", "edited", "repeats"),
    [
        ("for x in old['orders']: x.price *= 100", "for x in old['orders']: x.price *= 100; x.tag = 1", True),
        ("return cls(old['euros'] * 100)", "return cls(old['euros'] * 100, old['name'])", True),
        ("new.notes: dict = {}", "new.notes: dict = {}; new.n = 0", True),
        ("for x in old.keys(): setattr(new, x, old[x])", "for x in old.keys(): setattr(new, x, old[x]); f()", False),
    ],
)
def test_a_conversion_is_found_inside_a_loop_or_a_call(first, edited, repeats):
    assert repeats_conversion(first, edited) == repeats


@pytest.mark.parametrize(
    ("edited", "repeats"),
    [
        ("new.price = 100 * old['price']", True),
        ("new.price = old.get('price') * CENTS", True),
        ("new.price = to_cents(old['price'])", True),
        ("euros = old['price']; new.price = euros * 100", True),
        ("new.price *= 100", True),
        ("if 'unit' not in old: new.price *= 100", False),
        ("new.price, new.stock = old['price'], old['stock'] * 100", False),
    ],
)
def test_a_conversion_is_found_after_a_refactoring(edited, repeats):
    assert repeats_conversion("new.price = old['price'] * 100", edited) == repeats


def repeats_conversion(*bodies):
    first, edited = (ast.parse(f"def migrate(cls, old):\n new = cls()\n {body}").body[0] for body in bodies)
    return bool(conversions_in(first, with_guarded=True).keys() & conversions_in(edited))
