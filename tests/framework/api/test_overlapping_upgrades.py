"""An upgrade that begins during another one takes effect after it."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import rayrdma
from rayrdma.framework.api import upgrade
from rayrdma.framework.core.consensus.interface import UPGRADE
from rayrdma.framework.core.pools.member_record import PooledClass
from rayrdma.framework.directory.name_lock import LEASE_S, NameLock
from rayrdma.model.regions import ENCODE

MIGRATE = """
def migrate(cls, old):
    new = cls()
    new.releases = [*old["releases"], {number}]
    return new
"""


def release(number, migrates=True):
    """Return a version of a class, with a migration of its own."""
    namespace = {"__name__": __name__}
    exec(MIGRATE.format(number=number), namespace)

    class Shop:
        def __init__(self):
            self.releases = [number]

        if migrates:
            migrate = classmethod(namespace["migrate"])

        def history(self):
            return self.releases

    return Shop


@pytest.fixture(params=[None, "pool"])
def shop(world, request):
    return rayrdma.replicated(release(0, migrates=False)).options(name="shop", pool=request.param).remote()


@pytest.fixture
def slow_upgrade(shop, monkeypatch):
    """Yield the future of an upgrade to release 1, which has read the running version and then takes long."""

    def bundle_slowly(*args):
        monkeypatch.setattr(upgrade, "bundle_upgrade", bundle_upgrade)
        time.sleep(2 * LEASE_S)
        return bundle_upgrade(*args)

    bundle_upgrade = upgrade.bundle_upgrade
    monkeypatch.setattr(upgrade, "bundle_upgrade", bundle_slowly)
    with ThreadPoolExecutor(1) as threads:
        future = threads.submit(shop.upgrade, release(1))
        while upgrade.bundle_upgrade is bundle_slowly:
            time.sleep(0.1)
        yield future


@pytest.mark.sampled
@pytest.mark.parametrize(("later", "history"), [(2, [0, 1, 2]), (1, [0, 1]), (0, [0, 1, 0])])
def test_the_later_of_two_upgrades_finishes_last_and_each_migrates_once(shop, slow_upgrade, later, history):
    shop.upgrade(release(later))
    slow_upgrade.result()
    assert shop.history() == history


@pytest.mark.slow
def test_an_upgrade_waits_for_another_only_until_its_timeout(shop, slow_upgrade):
    with pytest.raises(rayrdma.EnvironmentProblem, match="another upgrade of 'shop' is still in progress"):
        shop.upgrade(release(2), timeout=1)
    slow_upgrade.result()
    assert shop.history() == [0, 1]


def test_an_upgrade_that_is_repeated_while_its_first_command_is_in_flight_migrates_once(shop, monkeypatch):
    def commit_the_first_attempt(cls, methods, before):
        monkeypatch.setattr(upgrade, "bundle_upgrade", bundle_upgrade)
        code = bundle_upgrade(cls, methods, before)
        version = ENCODE(PooledClass(ENCODE(code), code.version, methods)) if shop.status().pool else ENCODE(code)
        shop._router.call(UPGRADE, (version,), {}, None, False)
        return code

    bundle_upgrade = upgrade.bundle_upgrade
    monkeypatch.setattr(upgrade, "bundle_upgrade", commit_the_first_attempt)
    shop.upgrade(release(1))
    assert shop.history() == [0, 1]


def test_a_command_that_arrives_after_its_repetition_is_refused(shop, monkeypatch):
    def record(*args):
        codes.append(bundle_upgrade(*args))
        return codes[-1]

    bundle_upgrade, codes = upgrade.bundle_upgrade, []
    monkeypatch.setattr(upgrade, "bundle_upgrade", record)
    shop.upgrade(release(1))
    (code,) = codes
    version = ENCODE(PooledClass(ENCODE(code), code.version, code.methods)) if shop.status().pool else ENCODE(code)
    with pytest.raises(rayrdma.UsageError, match="another upgrade was committed meanwhile"):
        shop._router.call(UPGRADE, (version,), {}, None, False)
    assert shop.history() == [0, 1]


@pytest.fixture
def without_renewals(monkeypatch):
    monkeypatch.setattr(NameLock, "_renew", lambda lock: lock._renewer.cancel())


@pytest.mark.slow
def test_a_paused_upgrade_neither_blocks_nor_undoes_a_later_one(shop, without_renewals, slow_upgrade):
    shop.upgrade(release(2))
    with pytest.raises(rayrdma.EnvironmentProblem, match="a later upgrade of 'shop' has overtaken this one"):
        slow_upgrade.result()
    assert shop.history() == [0, 2]
