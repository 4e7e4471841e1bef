"""Code that changes something outside its actor. Each function takes a number."""

import collections
import dataclasses
import functools
import itertools
import os
import random
import types

import numpy as np

from tests.actors.replicated.watch import pure_idioms

IDIOMS = {}
total = 0
latest = None
_sessions = {}
QUEUE = collections.deque()
NESTED = {"users": {"names": []}}
LARGE = dict.fromkeys(range(10_000), 0)
NUMBERS = itertools.count()
TICKETS = iter(range(1000))
GENERATOR = random.Random(1)
TOTALS = np.zeros(3)
SETTINGS = types.SimpleNamespace(limit=0)
GROUPS = collections.defaultdict(list)


def idiom(function):
    IDIOMS[function.__name__] = function
    return function


class Ticket:
    issued = 0

    def __init__(self):
        Ticket.issued += 1


class Registry:
    _instances = []  # noqa: RUF012

    def __init__(self):
        self.names = []

    @classmethod
    def register(cls, n):
        cls._instances.append(n)


class Statistics:
    calls = 0


@dataclasses.dataclass
class Order:
    number: int = dataclasses.field(default_factory=itertools.count(1).__next__)


REGISTRY, STATISTICS, PRICES = Registry(), Statistics(), collections.UserDict()


def _store(table, n):
    table[n] = True


def _counter():
    count = 0

    def counting(n):
        nonlocal count
        count += 1
        return count

    return counting


@functools.cache
def _singleton():
    return Registry()


captured_variable = _counter()
_singleton()
IDIOMS |= {
    "captured_variable": captured_variable,
    "item_of_a_dict": lambda n: _sessions.setdefault(n, True),
    "through_a_helper": lambda n: _store(_sessions, n),
    "deque": lambda n: QUEUE.append(n),
    "nested_list": lambda n: NESTED["users"]["names"].append(n),
    "counter": lambda n: next(NUMBERS),
    "iterator": lambda n: next(TICKETS),
    "generator": lambda n: GENERATOR.random(),
    "default_dict": lambda n: GROUPS[n],
    "counter_of_instances": lambda n: Ticket() and n,
    "class_method": lambda n: Registry.register(n),
    "global_instance": lambda n: REGISTRY.names.append(n),
    "cached_singleton": lambda n: _singleton().names.append(n),
    "default_factory": lambda n: Order().number,
    "user_dict": lambda n: PRICES.update({n: n}),
    "other_module": lambda n: pure_idioms.PRIMES.append(n),
    "environment": lambda n: os.environ.update(RAYRDMA_TEST_IDIOM=str(n)),
    "numpy_errors": lambda n: np.seterr(divide="raise"),
}


@idiom
def number(n):
    global total
    total += n


@idiom
def first_value(n):
    global latest
    latest = n


@idiom
def large_table(n):
    LARGE[5000] += n


@idiom
def array(n):
    TOTALS[0] += n


@idiom
def attribute_with_a_default(n):
    STATISTICS.calls += n


@idiom
def attribute(n):
    SETTINGS.limit = n


@idiom
def default_argument(n, seen=[]):  # noqa: B006
    seen.append(n)


@idiom
def function_attribute(n):
    function_attribute.latest = n
