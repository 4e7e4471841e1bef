"""State machines with the patches installed, and moments made by hand."""

from rayrdma.framework.construction.constructor import construct
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.determinism.install import install

START_NS = 1_000_000_000 * 10**9
KEY = bytes(range(16))


class Runner:
    def run(self, name):
        return FUNCTIONS[name]()


FUNCTIONS = {}


def moment(seed=0, key=KEY):
    return Moment(START_NS + seed * 10**9, seed, (), False, key)


def machine_of(cls=Runner, *args):
    install()
    return ActorMachine(construct(cls, args, {}), lambda: False)


def call(machine, method, at, *args):
    machine.execution.effect, machine.execution.clock_ns = "", 0
    return unpack(machine.call(method, pack(args), at))


def run(function, at=None, machine=None):
    """Call a function as the body of a method."""
    FUNCTIONS["body"] = function
    return call(machine or machine_of(), "run", at or moment(), "body")


def restored(machine):
    copy = ActorMachine(type(machine.value).__new__(type(machine.value)), lambda: False)
    copy.restore(machine.snapshot())
    return copy
