"""The wait for keys and queue pairs before an instance follows the agents' progress, and not a fixed timeout."""

import time
from types import SimpleNamespace

import pytest

from rayrdma.transports.verbs import preparation
from rayrdma.transports.verbs.preparation import SILENCE_TIMEOUT_S, Preparation
from tests.transports.verbs.together import Together, wait_until

pytestmark = pytest.mark.verbs


@pytest.fixture
def clock(monkeypatch):
    """The clock of the wait. It advances by ``step`` at each sleep, so the machine's load does not matter."""

    def sleep(seconds):
        fake.now += fake.step
        time.sleep(seconds)

    fake = SimpleNamespace(now=0.0, step=0.0, monotonic=lambda: fake.now, sleep=sleep)
    monkeypatch.setattr(preparation, "time", fake)
    return fake


def start_next_instance(*memories):
    for together in memories:
        together.reset()
        for connection in together.connections:
            connection.start(together.instance)
    return [connection for together in memories for connection in together.connections]


def is_ready(connection):
    return connection.current and not any(line.broken for line in connection._lines if line.pair is not None)


def test_a_slow_agent_is_awaited_as_long_as_it_replies(clock):
    with Together(n=1) as together:
        (connection,) = start_next_instance(together)

        def sleep_until_the_next_reply(seconds):
            clock.now += 0.9 * SILENCE_TIMEOUT_S
            wait_until(lambda: connection._caller.has_reply, "a reply")

        clock.sleep = sleep_until_the_next_reply
        Preparation().wait([connection])
        assert is_ready(connection)
        assert connection.reconnected > 2


def test_a_crashed_memory_delays_one_instance(clock):
    with Together() as alive, Together() as crashed:
        crashed.memory.crash()
        waiter = Preparation()
        start_next_instance(crashed)
        clock.step = SILENCE_TIMEOUT_S / 10
        waiter.wait(crashed.connections)
        assert SILENCE_TIMEOUT_S < clock.now < 2 * SILENCE_TIMEOUT_S
        clock.step = 0.0  # a second wait for the crashed memory would never end
        waiter.wait(start_next_instance(alive, crashed))
        assert all(map(is_ready, alive.connections))


def test_an_agent_that_replies_again_is_awaited_again(clock):
    with Together(n=1) as together:
        waiter = Preparation()
        (connection,) = together.connections
        with together.memory._lock:  # the agent hangs
            connection.start(together.instance)
            clock.step = SILENCE_TIMEOUT_S
            waiter.wait([connection])
        wait_until(lambda: connection._caller.has_reply, "the late reply")
        clock.step = 0.0
        waiter.wait(start_next_instance(together))
        assert is_ready(connection)
