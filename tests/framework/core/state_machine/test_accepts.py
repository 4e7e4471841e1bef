"""A former leader gives up its own execution of a call when another leader accepts a state without it."""

from itertools import count

from rayrdma.framework.core.consensus.entries import Open
from rayrdma.framework.core.consensus.interface import ACCEPT_STATE
from tests.framework.core.pool_members import LedActor

OUTSIDE = count()


class Dice:
    def draw(self):
        self.drawn = next(OUTSIDE)
        return self.drawn


def test_a_former_leader_keeps_neither_its_result_nor_its_state():
    log = LedActor(Dice)
    former = log.sessions
    former.savepoint = lambda *call: None
    log.decide(draw := log.command("draw"))
    log.session, log.number = log.decide(Open("another caller"))[0].session, 0
    assert former.cached_result(draw) is not None

    log.sessions = log.follower()
    log.ask(ACCEPT_STATE)
    former.apply(len(log.log), log.log[-1])
    assert former.cached_result(draw) is None
    assert former.machine.digest() == log.sessions.machine.digest()
