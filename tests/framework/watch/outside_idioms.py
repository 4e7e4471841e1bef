"""Code that changes something outside its actor. Each function takes a number."""

import atexit
import collections
import configparser
import contextvars
import csv
import dataclasses
import decimal
import functools
import hashlib
import heapq
import itertools
import os
import random
import sqlite3
import sys
import threading
import types
from heapq import heappush as push
from xml.etree import ElementTree

import numpy as np

from tests.framework.watch import pure_idioms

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
LOCAL = threading.local()
USER, TENANT = contextvars.ContextVar("user", default=0), contextvars.ContextVar("tenant")
DATABASE = sqlite3.connect(":memory:", check_same_thread=False)
atexit.register(DATABASE.close)
DATABASE.execute("create table numbers (n)")
ROWS = {n: {"price": n, "tags": []} for n in range(1000)}
LARGE_GROUPS = {"all": collections.defaultdict(list, {-n: [] for n in range(1000)})}
MATRIX = np.zeros((300, 300))
HEAPS = [[0] for _ in range(1000)]
DAYS = np.zeros(3, "datetime64[D]")
SECTIONS = configparser.ConfigParser()
SECTIONS.read_dict({f"section {n}": {} for n in range(300)})
CHECKSUM, DOCUMENT, MONEY = hashlib.sha256(), ElementTree.Element("orders"), decimal.Context()
FLAGS = np.zeros(3)
_lazy = _inline = _loaded = None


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


class Application:
    def __init__(self):
        self._users = None

    @property
    def users(self):
        if self._users is None:
            self._users = Registry()
            self._users.names.append("part of the setup")
        return self._users

    @functools.cached_property
    def groups(self):
        return Registry()


class Singleton:
    _instance = None

    def __new__(cls):
        if cls._instance is None:
            cls._instance = super().__new__(cls)
            cls._instance.names = []
        return cls._instance


class SingletonWithInit:
    def __new__(cls):
        if not hasattr(cls, "_instance"):
            cls._instance = super().__new__(cls)
        return cls._instance

    def __init__(self):
        if not hasattr(self, "names"):
            self.names = ["part of the setup"]


APPLICATION = Application()
REGISTRY, STATISTICS, PRICES = Registry(), Statistics(), collections.UserDict()
REGISTRIES = [Registry() for _ in range(1000)]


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


@functools.cache
def _registry_of(name):
    return Registry()


@functools.lru_cache(maxsize=8)
def _names_of(name):
    return []


def _lazy_registry():
    global _lazy
    if _lazy is None:
        _lazy = Registry()
        _lazy.names.append("part of the setup")
    return _lazy


def _row(key):
    return ROWS[key]


def _increase(table, key):
    table[key] += 1


class Editor:
    def __init__(self, table):
        self.table = table

    def increase(self, key):
        self.table[key] += 1


captured_variable, HANDLERS = _counter(), {"count": _counter()}
_registry_of("older")
_names_of("older")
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
    "thread_local": lambda n: setattr(LOCAL, "user", n),
    "context_variable": lambda n: USER.set(n) and n,
    "context_variable_without_default": lambda n: TENANT.set(n) and n,
    "computed_global": lambda n: globals()["_sess" + "ions"].update({n: n}),
    "new_global": lambda n: globals().update({f"number_{n}": n}),
    "computed_member": lambda n: getattr(pure_idioms, "primes".upper()).append(n),
    "constant_member": lambda n: getattr(pure_idioms, "PRIMES").append(n),  # noqa: B009
    "own_module": lambda n: setattr(sys.modules[__name__], "TOTAL".lower(), n),
    "module_as_argument": lambda n: _store(vars(pure_idioms), "number"),
    "computed_class_attribute": lambda n: setattr(Ticket, f"issued_{n}", n),
    "lazy_singleton": lambda n: _lazy_registry().names.append(n),
    "new_cached_result": lambda n: _registry_of(n).names.append(n),
    "older_cached_result": lambda n: _registry_of("older").names.append(n),
    "result_in_bounded_cache": lambda n: _names_of("older").append(n),
    "closure_in_a_container": lambda n: HANDLERS["count"](n),
    "database_in_memory": lambda n: DATABASE.execute("insert into numbers values (?)", [n]).rowcount,
    "large_table_through_a_helper": lambda n: _increase(LARGE, 5000),
    "large_table_through_an_object": lambda n: Editor(LARGE).increase(5000),
    "returned_row": lambda n: _increase(_row(500), "price"),
    "list_in_a_row": lambda n: _row(500)["tags"].append(n),
    "row_of_a_slice": lambda n: HEAPS[500:][0].append(n),
    "large_default_dict": lambda n: LARGE_GROUPS["all"][len(LARGE_GROUPS["all"])],
    "one_of_many_objects": lambda n: REGISTRIES[500].names.append(n),
    "one_of_many_heaps": lambda n: heapq.heappush(HEAPS[500], n),
    "view_of_a_large_array": lambda n: _increase(MATRIX[200], 0),
    "output_of_numpy": lambda n: np.subtract(MATRIX, n, out=MATRIX).size,
    "array_of_days": lambda n: DAYS.fill(DAYS[0] + np.timedelta64(n, "D")),
    "numpy_at": lambda n: np.add.at(MATRIX, (200, 0), n),
    "renamed_function": lambda n: push(HEAPS[500], n),
    "computed_method": lambda n: getattr(HEAPS[500], "APPEND".lower())(n),
    "unlisted_function": lambda n: SECTIONS.read_dict({"section 5": {"limit": n}}),
    "lazy_attribute": lambda n: APPLICATION.users.names.append(n),
    "cached_property": lambda n: APPLICATION.groups.names.append(n),
    "singleton_by_new": lambda n: Singleton().names.append(n),
    "singleton_by_new_and_init": lambda n: SingletonWithInit().names.append(n),
    "environment": lambda n: os.environ.update(RAYRDMA_TEST_IDIOM=str(n)),
    "numpy_errors": lambda n: np.seterr(divide="raise"),
    "numpy_print_options": lambda n: np.set_printoptions(precision=n),
    "recursion_limit": lambda n: sys.setrecursionlimit(5000 + n),
    "csv_limit": lambda n: csv.field_size_limit(n),
    "running_hash": lambda n: CHECKSUM.update(b"a"),
    "compiled_tree": lambda n: DOCUMENT.append(ElementTree.Element("order")),
    "same_change_of_an_array": lambda n: FLAGS.fill(n),
}


@idiom
def attribute_of_a_librarys_object(n):
    MONEY.prec = n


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


@idiom
def new_attribute(n):
    SETTINGS.unheard_of = n


@idiom
def singleton_that_is_set_up_in_place(n):
    global _inline
    if _inline is None:
        _inline = Registry()
    _inline.latest = n


def _load():
    global _loaded
    _loaded = Registry()


@idiom
def singleton_that_a_helper_sets_up(n):
    if _loaded is None:
        _load()
    _loaded.names.append(n)


@idiom
def singleton_of_a_thread(n):
    if not hasattr(LOCAL, "registry"):
        LOCAL.registry = Registry()
    LOCAL.registry.names.append(n)


@idiom
def rows_in_a_loop(n):
    for row in (*ROWS.values(), {"price": 0}):
        row["price"] += n


@idiom
def one_of_two_tables(n):
    (LARGE if n else {})[5000] = -n
