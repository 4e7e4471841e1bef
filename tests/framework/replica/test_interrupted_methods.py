"""An interruption of a method is never taken for its result, and its own exception never for an interruption."""

import signal
import sys
import time
from functools import partial

import pytest
import ray

import rayrdma
from rayrdma.framework.core.serde.calls import MethodError
from rayrdma.framework.core.state_machine.interruption import find_interruption
from tests.simulated import restart_cluster


class Interrupt(BaseException):
    pass


class Pair:
    def __init__(self):
        self.left = self.right = 0

    def add(self):
        self.left += 1
        time.sleep(0.01)
        self.right += 1

    def leave(self):
        self.left += 1
        sys.exit(2)

    @rayrdma.read
    def both(self):
        return self.left, self.right


@pytest.mark.parametrize("delay_s", [0.005, 0.015])
def test_an_interrupted_joined_leader_stays_equal_to_the_other_replicas(world, delay_s):
    rayrdma.init(world.disk.path)
    pair = rayrdma.replicated(Pair).options(name="pair").remote()
    with pair.join(leads=True) as joined:
        for _ in range(20):
            joined.add()
        world.kernel.call_later(delay_s, partial(world.kernel.interrupt, world.kernel.current, Interrupt()))
        with pytest.raises(Interrupt):
            joined.add(), joined.add()
        left, right = joined.both()
        assert left == right
    restart_cluster(world)
    rayrdma.init(world.disk.path)
    assert rayrdma.get_actor("pair").both() == (left, right)


@pytest.mark.parametrize("pool", [None, "pool"])
def test_an_actor_is_restored_after_its_method_has_called_exit(world, pool):
    rayrdma.init(world.disk.path)
    pair = rayrdma.replicated(Pair).options(name="pair", pool=pool).remote()
    with pytest.raises(MethodError, match="SystemExit"):
        pair.leave()
    before = pair.both()
    restart_cluster(world)
    rayrdma.init(world.disk.path)
    assert rayrdma.get_actor("pair").both() == before


def test_a_method_that_calls_exit_ends_no_gateway(world):
    pair = rayrdma.replicated(Pair).remote()
    time.sleep(1)
    processes = world.ray.actor_processes()
    for _ in range(20):
        with pytest.raises(MethodError, match="SystemExit"):
            ray.get(pair.leave.remote())
    assert world.ray.actor_processes() == processes


def time_out(number, frame):
    raise TimeoutError


def time_out_with_any_arguments(*arguments):
    raise TimeoutError


def interruption_in(function):
    try:
        function()
    except (Exception, SystemExit) as error:
        return find_interruption(error)
    raise AssertionError("the function has not raised")


@pytest.mark.parametrize("handler", [time_out, time_out_with_any_arguments])
def test_an_ordinary_exception_is_an_interruption_only_if_a_signal_handler_raised_it(request, handler):
    request.addfinalizer(partial(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handler)))

    def convert(function, *arguments):
        try:
            function(*arguments)
        except BaseException:
            raise ValueError from None

    assert type(interruption_in(lambda: signal.raise_signal(signal.SIGUSR1))) is TimeoutError
    assert type(interruption_in(partial(convert, signal.raise_signal, signal.SIGUSR1))) is TimeoutError
    assert interruption_in(partial(handler, 0, None)) is None
    assert interruption_in(partial(convert, sys.exit)) is None
    try:
        signal.raise_signal(signal.SIGUSR1)
    except TimeoutError:
        assert interruption_in(partial(int, "a call during the cleanup")) is None
