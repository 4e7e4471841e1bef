"""`by_state`, ``verify`` and ``call_deadline`` are validated, and an actor keeps them for its whole life."""

import math

import pytest

import rayrdma
from rayrdma.framework.caller.refs.pooled_ref import pool_of
from rayrdma.framework.core.pools.pool_machine import EXPORT_MEMBER
from rayrdma.framework.core.state_machine.methods import BY_STATE_MARKER
from rayrdma.framework.directory.create import leave_pool
from rayrdma.framework.persistence import backups
from rayrdma.framework.persistence.pool_replay import read_export


class Tally:
    def __init__(self):
        self.total = 0

    def add(self):
        self.total += 1
        return self.total


def test_by_state_marks_the_method_itself():
    def method(self): ...

    assert rayrdma.by_state(method) is method
    assert getattr(method, BY_STATE_MARKER)
    with pytest.raises(TypeError, match=r"^@rayrdma.by_state takes no options\. Remove the parentheses\.$"):
        rayrdma.by_state()


@pytest.mark.parametrize(("outer", "inner"), [("read", "by_state"), ("by_state", "read")])
def test_a_method_cannot_be_both_read_only_and_replicated_by_state(outer, inner):
    def fetch(self): ...

    with pytest.raises(rayrdma.UsageError, match=r"fetch has both @rayrdma.read and @rayrdma.by_state\. Keep"):
        getattr(rayrdma, outer)(getattr(rayrdma, inner)(fetch))


@pytest.mark.parametrize(
    ("option", "value"),
    [("verify", 1), ("verify", "no"), *(("call_deadline", each) for each in (0, -1, True, "2", math.inf, math.nan))],
)
def test_an_invalid_value_is_rejected(option, value):
    for configure in rayrdma.replicated, rayrdma.replicated(Tally).options:
        with pytest.raises(rayrdma.UsageError, match=f"^{option} must be "):
            configure(**{option: value})


def test_a_deadline_needs_a_pool_only_when_the_actor_is_created(simulated_cluster):
    limited = rayrdma.replicated(call_deadline=5)(Tally)
    with pytest.raises(rayrdma.UsageError, match=r"^call_deadline= applies only in a pool; .* Add pool=, or remove"):
        limited.remote()
    assert limited.options(pool="shop").remote().add() == 1


def test_options_override_the_decorator(simulated_cluster):
    verified = rayrdma.replicated(verify=True)(Tally)
    assert verified.options(ttl=60).remote()._info.spec.verify
    assert not verified.options(verify=False).remote()._info.spec.verify


def test_verify_survives_an_upgrade_and_a_restore(simulated_cluster):
    tally = rayrdma.replicated(verify=True)(Tally).options(name="tally").remote()
    tally.upgrade(rayrdma.replicated(Tally))
    simulated_cluster.restart()
    assert rayrdma.get_actor("tally")._info.fetch_full_spec().verify


@pytest.mark.slow
def test_a_pooled_actor_keeps_its_options_through_a_restore_a_backup_and_a_move(simulated_cluster):
    pooled = rayrdma.replicated(pool="shop", verify=True)(Tally)
    pooled.options(name="tally", call_deadline=7).remote().upgrade(rayrdma.replicated(Tally))
    simulated_cluster.restart()
    ref = rayrdma.get_actor("tally")._info
    record, _ = read_export(pool_of(ref.log).call(EXPORT_MEMBER, ref.spec.origin))
    assert (record.verify, record.call_deadline, ref.log.spec.verify) == (True, 7, False)
    backup = backups._pooled_backup(str(simulated_cluster._world.disk.path), ref.name, None)
    assert backup.about.settings.verify
    assert leave_pool(ref, "test").spec.verify
    simulated_cluster.restart()
    assert rayrdma.get_actor("tally")._info.spec.verify
