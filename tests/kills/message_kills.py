"""Replicas of a sender and a receiver killed while messages go back and forth. The sender's leader delivers."""

import os
import signal
import time

import rayrdma
from tests.kills.object_kills import settled
from tests.leftovers import wait_for

KILLS, UNDER_WAY = 20, 20


class Chain:
    """Each answer sends the next message, so some are under way at every kill."""

    def __init__(self):
        self.sent = self.got = 0
        self.other, self.wrong = None, []

    def begin(self, other):
        self.other = other
        for _ in range(UNDER_WAY):
            self._next()

    def _next(self):
        if self.other is not None:
            self.sent += 1
            rayrdma.send(self.other.take, self.sent, after=0.002, then=self.take)

    def take(self, number):
        self.got += 1
        if number != self.got:
            self.wrong.append((number, self.got))
        self._next()
        return number

    @rayrdma.read
    def counts(self):
        assert not self.wrong, f"lost, twice or out of order: {self.wrong[:5]}"
        return self.sent, self.got


class MessageKills:
    """One pair of objects after the other."""

    leaders = KILLS
    transports = ("shm",)
    pools = None, None

    def __init__(self):
        self.killed = self.messages = 0

    def run(self, transport, number, rng, kills=KILLS):
        sender, receiver = both = [rayrdma.replicated(pool=pool)(Chain).remote() for pool in self.pools]
        sender.begin(receiver)
        for kill in range(kills):
            replicas = wait_for(lambda one=both[kill % 2]: settled(one), "all replicas, and one of them to lead")
            leads = kill % 10 < 8
            time.sleep(rng.random() / 20)  # at no special moment
            os.kill(rng.choice([replica.pid for replica in replicas if replica.leads == leads]), signal.SIGKILL)
            sent, _ = sender.counts()
            wait_for(lambda sent=sent: sender.counts()[1] > sent, "messages to go on")
        sender.begin(None)
        sent, _ = sender.counts()
        wait_for(
            lambda: sender.counts()[1] == sent and sender.status().messages == rayrdma.MailStatus(), "the last ones"
        )
        assert (sender.counts(), receiver.counts()) == ((sent, sent), (0, sent))
        self.killed, self.messages = self.killed + kills, self.messages + sent
        for one in both:
            one.stop()

    def summary(self):
        return f"{self.messages} messages and their answers, each once and in order"


class PooledMessageKills(MessageKills):
    """The same with objects in two pools."""

    pools = "senders", "receivers"
