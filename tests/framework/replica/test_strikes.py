"""Which deaths make a call fatal, or a pool's member a suspect."""

import errno

import pytest

from rayrdma.framework.node import markers
from rayrdma.framework.node.markers import STRIKE_LIFETIME_S
from rayrdma.framework.replica import watchdog
from tests.testing.test_host import create_directory

pytestmark = pytest.mark.world
MEMBER, REASON = "0" * 16, "crashed its process twice"
ARGUMENTS = bytes(1000) + b"fatal"


class Log:
    """The shared-memory directory of one log, and processes that die in it."""

    def __init__(self, world, path):
        self.world, self.path = world, path

    def lead(self):
        """Return the markers of this process, at the start of a term."""
        leader = watchdog.SharedMarkers(self.path)
        leader.refresh_suspects()
        return leader

    def die_in(self, origin, method, arguments=ARGUMENTS, *, after_s=0.0, is_committed=False):
        def execute():
            self.lead().start_call(origin, method, 2.0 if origin else 0.0, arguments, is_committed)
            self.world.kernel.sleep(after_s)

        process = self.world.start_client(self.world.kernel.nodes[0], "leader", execute)
        self.world.kernel.sleep(after_s + 0.5)
        self.world.kernel.kill(process)


@pytest.fixture
def log(world):
    return Log(world, create_directory(world.kernel.process).path)


@pytest.mark.parametrize("method", ["divide", "é" * 70], ids=["short name", "long name"])
def test_two_deaths_make_exactly_that_call_fatal_until_the_strikes_expire(world, log, method):
    log.die_in("", method)
    assert not log.lead().has_strikes
    log.die_in("", method)
    leader = log.lead()
    assert (leader.has_strikes, leader.suspects, leader.fatal_call(method, ARGUMENTS)) == (True, {}, REASON)
    assert leader.fatal_call(method, bytes(1000) + b"other") == leader.fatal_call("add", ARGUMENTS) == ""
    world.kernel.sleep(STRIKE_LIFETIME_S + 1)
    assert (leader.fatal_call(method, ARGUMENTS), leader.has_strikes) == ("", False)


def test_a_completed_retry_withdraws_the_strike(log):
    log.die_in("", "divide")
    leader = log.lead()
    leader.start_call("", "divide", 0.0, ARGUMENTS)
    leader.end_call()
    log.die_in("", "divide")
    assert not log.lead().has_strikes


def test_a_strike_that_another_node_has_withdrawn_does_not_add_up(log):
    log.die_in("", "divide")
    log.lead()
    (strike,) = log.path.glob("strike-*")
    markers.add_strike(log.path, "strike-0.far", strike.read_bytes())
    assert not log.lead().has_strikes


def test_a_call_that_takes_longer_than_a_strike_lasts_becomes_fatal(log):
    for _ in range(2):
        log.die_in("", "grow", after_s=2 * STRIKE_LIFETIME_S)
    assert log.lead().fatal_call("grow", ARGUMENTS) == REASON


def test_a_strike_does_not_expire_while_the_successor_loads_its_state(world, log):
    for _ in range(2):
        log.die_in("", "divide")
    leader = watchdog.SharedMarkers(log.path)
    world.kernel.sleep(2 * STRIKE_LIFETIME_S)
    leader.refresh_suspects()
    assert leader.fatal_call("divide", ARGUMENTS) == REASON


def test_a_term_starts_even_if_the_strike_cannot_be_written(world, log):
    def add_strike(*args):
        raise OSError(errno.ENOSPC, "No space left on device")

    log.die_in("", "divide")
    world.linker.patch(markers, "add_strike", add_strike)
    assert not log.lead().has_strikes
    assert markers.has_uncommitted_death(log.path)


def test_a_pardon_keeps_the_member_and_refuses_the_call(log):
    for _ in range(2):
        log.die_in(MEMBER, "divide")
    leader = log.lead()
    assert (leader.suspects, leader.may_execute(MEMBER)) == ({MEMBER: f"divide {REASON}"}, True)
    leader.pardon(MEMBER)
    leader.refresh_suspects()
    assert (leader.suspects, leader.fatal_call(f"divide@{MEMBER}", ARGUMENTS)) == ({}, REASON)
    assert leader.fatal_call(f"divide@{'1' * 16}", ARGUMENTS) == ""


def test_a_pardon_does_not_cover_other_reasons(log):
    for _ in range(2):
        log.die_in(MEMBER, "divide")
    leader = log.lead()
    leader.mark_suspect(MEMBER, "it has grown")
    leader.pardon(MEMBER)
    assert leader.suspects == {MEMBER: "it has grown"}


def test_deaths_in_a_committed_call_count_less_and_stop_its_replay(log):
    for _ in range(6):
        log.die_in(MEMBER, "divide", is_committed=True)
    assert not log.lead().suspects
    log.die_in(MEMBER, "divide", is_committed=True)
    follower = log.lead()
    assert (MEMBER in follower.suspects, follower.may_execute(MEMBER), follower.has_strikes) == (True, False, False)
