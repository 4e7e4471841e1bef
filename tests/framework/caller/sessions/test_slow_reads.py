"""A remote caller waits for a slow read. A new connection would lose its response, because the log keeps none."""

import time

import rayrdma
from tests.firewall import put_behind_firewall


class Slow:
    @rayrdma.read
    def get(self, seconds):
        time.sleep(seconds)
        return seconds


def test_the_first_response_to_a_slow_read_reaches_its_caller(world):
    slow = rayrdma.replicated(Slow).remote()
    put_behind_firewall(slow)
    for _ in range(4):  # these calls get a dry run, which would double the time
        slow.get(0)
    assert slow.get.options(timeout=2.5)(2) == 2
