"""A state that is too slow to digest in the foreground gets the same verdicts as a small one, only later."""

import os
import time

import pytest

import rayrdma
from rayrdma.testing.world import host
from tests.actors.objects.directory import test_name_races
from tests.actors.objects.services import test_handover
from tests.simulation.actors import SOURCES

pytestmark = pytest.mark.world(modules=[test_handover, test_name_races])


class Rows:
    def __init__(self):
        self.count = self.secret = 0

    def grow(self, kilobytes, rows):
        self.ballast, self.rows = bytes(1000 * kilobytes), [[number] for number in range(rows)]

    def add(self, divisor=1):
        self.count += 1
        return self.count // divisor

    def vary(self):
        return SOURCES["undeclared"]()

    def diverge(self, really):
        self.secret = really and SOURCES["undeclared"]()

    @rayrdma.read
    def get_secret(self):
        return self.secret


def test_background_digests_do_not_delay_the_audits_of_a_neighbour(world):
    world.linker.patch(host, "FORKED_CALL_NS", 500_000_000)
    slow, neighbour = (rayrdma.replicated(pool="pool")(Rows).remote() for _ in range(2))
    slow.grow(70, 6000)
    neighbour.grow(100, 0)
    for _ in range(600):  # until the method's calls are rarely checked
        neighbour.diverge(False)
    for _ in range(30):
        slow.add()
        time.sleep(0.1)
    neighbour.diverge(False)
    neighbour.diverge(True)
    secret = neighbour.get_secret()
    time.sleep(2)
    os.kill(slow.status().leader.pid, 9)
    assert neighbour.get_secret() == secret
