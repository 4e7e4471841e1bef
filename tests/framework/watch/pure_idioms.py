"""Ordinary code that a replay repeats. Each function takes a number, and returns what its actor then stores."""

import array
import base64
import bisect
import calendar
import collections
import contextlib
import contextvars
import copy
import csv
import dataclasses
import datetime
import decimal
import difflib
import enum
import fnmatch
import fractions
import functools
import graphlib
import gzip
import hashlib
import heapq
import hmac
import html
import io
import ipaddress
import itertools
import json
import logging
import math
import operator
import os
import pathlib
import pickle
import pprint
import random
import re
import secrets
import shlex
import statistics
import string
import struct
import sys
import textwrap
import threading
import time
import tomllib
import traceback
import typing
import unicodedata
import urllib.parse
import uuid
import warnings
import weakref
import zipfile
import zlib
import zoneinfo
from random import choice
from random import random as uniform
from xml.etree import ElementTree

import attrs
import msgspec
import numpy as np
import pydantic
from numpy.random import rand

IDIOMS = {}
logger = logging.getLogger(__name__)
RATES = {"EUR": 1.0, "USD": 1.1}
PRIMES = [2, 3, 5, 7]
SQUARES = {n: n * n for n in range(10_000)}
WEIGHTS = np.arange(4.0)
WORD = re.compile(r"\w+")
LOCK = threading.Lock()
_price_cache = {}
_model = _tokenizer = None
REQUEST = contextvars.ContextVar("request")
LOCAL = threading.local()
Point = collections.namedtuple("Point", "x y")


def idiom(function):
    IDIOMS[function.__name__] = function
    return function


class Color(enum.Enum):
    RED = 1
    BLUE = 2


class Access(enum.Flag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass(order=True)
class Order:
    number: int
    tags: list = dataclasses.field(default_factory=list)
    LIMITS: typing.ClassVar = {"tags": 3}

    @functools.cached_property
    def double(self):
        return 2 * self.number

    def has_room(self):
        return len(self.tags) < self.LIMITS["tags"]


@attrs.define
class Item:
    size: int = attrs.field(validator=attrs.validators.ge(0))


class Packet(msgspec.Struct):
    size: int


class User(pydantic.BaseModel):
    name: str
    age: int = pydantic.Field(ge=0)
    joined: datetime.datetime | None = None

    @pydantic.field_validator("name")
    @classmethod
    def strip(cls, name):
        return name.strip()


class Model:
    def predict(self, n):
        return n + 1


@functools.cache
def fibonacci(n):
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)


@functools.singledispatch
def describe(value):
    return "something"


@describe.register
def _(value: int):
    return "a number"


@contextlib.contextmanager
def scaled(n):
    yield 2 * n


def logged(function):
    @functools.wraps(function)
    def wrapper(*args):
        logger.info("calling %s", function.__name__)
        return function(*args)

    return wrapper


IDIOMS |= {
    "sorting": lambda n: sorted([(n, "b"), (1, "a")], key=operator.itemgetter(1)),
    "formatting": lambda n: f"{n:05d} {n / 3:.2f} " + f"{n} %s" + string.Template("$n").substitute(n=n),
    "sets": lambda n: sorted({1, n}.union({3}).difference({1}) & frozenset(range(9))),
    "constant_tables": lambda n: RATES["USD"] * PRIMES[n % 4] + SQUARES[n],
    "counter": lambda n: collections.Counter("hello" * n).most_common(2),
    "deque": lambda n: [*collections.deque(range(9), maxlen=n)],
    "chain_map": lambda n: dict(collections.ChainMap({"a": n}, RATES)),
    "named_tuple": lambda n: Point(n, 2)._replace(y=3)._asdict(),
    "heap": lambda n: [*heapq.nsmallest(2, [5, n, 3]), *heapq.merge([1], [n])],
    "bisection": lambda n: bisect.bisect(PRIMES, n),
    "iterators": lambda n: [(k, [*g]) for k, g in itertools.groupby(itertools.islice(itertools.count(n), 4), bool)],
    "reduction": lambda n: functools.reduce(operator.add, map(functools.partial(pow, 2), range(n)), 0),
    "cached_function": lambda n: fibonacci(n + 10),
    "dispatch": lambda n: describe(n) + describe(""),
    "decorator": logged(lambda n: n + 1),
    "mathematics": lambda n: math.sqrt(n) + math.fsum([0.1] * n) + statistics.stdev([1, n, 9]),
    "decimals": lambda n: (decimal.Decimal(n) / 3).quantize(decimal.Decimal("0.01")),
    "fractions": lambda n: fractions.Fraction(n, 7) + 1,
    "json": lambda n: json.loads(json.dumps({"n": [n]}, indent=1, sort_keys=True)),
    "toml": lambda n: tomllib.loads(f"n = {n}"),
    "xml": lambda n: ElementTree.tostring(ElementTree.fromstring(f"<a n='{n}'><b/></a>")),
    "csv": lambda n: [*csv.DictReader(io.StringIO(f"a,b\n{n},2"))],
    "pickle": lambda n: pickle.loads(pickle.dumps(Order(n))),
    "deep_copy": lambda n: copy.deepcopy({"order": Order(n), "rates": RATES}),
    "regular_expressions": lambda n: [WORD.findall(f"a {n}"), re.sub(rf"a{{{n}}}", lambda m: m[0].upper(), "aaaa")],
    "text": lambda n: textwrap.fill("a b c " * n, 5) + html.escape("<") + unicodedata.normalize("NFC", "é"),
    "encodings": lambda n: base64.b64encode(("é" * n).encode("cp1252")).decode() + struct.pack("<I", n).hex(),
    "differences": lambda n: difflib.get_close_matches("appel", ["apple", "pear"], n),
    "pretty_printing": lambda n: pprint.pformat({"n": [n], "order": Order(n)}),
    "patterns": lambda n: fnmatch.filter(shlex.split(f"a{n}.py 'b c'"), "*.py"),
    "hashes": lambda n: hashlib.sha256(b"%d" % n).hexdigest() + hmac.new(b"k", b"m", "sha1").hexdigest(),
    "compression": lambda n: zlib.decompress(zlib.compress(b"a" * n)) + gzip.decompress(gzip.compress(b"b")),
    "arrays": lambda n: array.array("i", range(n)).tobytes() + bytes(bytearray(n)) + memoryview(b"ab")[:1].tobytes(),
    "urls": lambda n: urllib.parse.urlparse(f"https://example.org/a?{urllib.parse.urlencode({'n': n})}").query,
    "addresses": lambda n: ipaddress.ip_address(f"10.0.0.{n}") in ipaddress.ip_network("10.0.0.0/8"),
    "paths": lambda n: str(pathlib.Path("/a") / f"{n}.txt") + os.path.splitext(os.path.join("a", "b.c"))[0],
    "dates": lambda n: (datetime.datetime.now(datetime.UTC) + datetime.timedelta(n)).strftime("%F %T"),
    "parsed_dates": lambda n: (datetime.datetime.strptime(f"2020-01-0{n}", "%Y-%m-%d"), calendar.monthrange(2020, n)),
    "time_zones": lambda n: datetime.datetime.now(zoneinfo.ZoneInfo("Europe/Paris")).isoformat(),
    "clocks": lambda n: (time.time(), time.monotonic(), time.perf_counter(), time.process_time()),
    "process_id": lambda n: os.getpid(),
    "environment": lambda n: (os.environ.get("NO_SUCH_VARIABLE", n), os.getenv("PATH"), "HOME" in os.environ),
    "random_numbers": lambda n: (random.random(), random.sample(range(9), n), random.Random(n).gauss()),
    "identifiers": lambda n: (uuid.uuid4(), uuid.uuid5(uuid.NAMESPACE_DNS, "a"), secrets.token_urlsafe(n)),
    "enums": lambda n: (Color(1).name, Color["BLUE"], Access.READ | Access.WRITE, [*Color]),
    "dataclasses": lambda n: (dataclasses.asdict(dataclasses.replace(Order(1), number=n)), repr(Order(n))),
    "cached_property": lambda n: (Order(n).double, Order(n).has_room(), Order(n) < Order(2)),
    "graphs": lambda n: [*graphlib.TopologicalSorter({n + 1: [0]}).static_order()],
    "type_checks": lambda n: (isinstance(n, collections.abc.Hashable), [*typing.get_type_hints(Point)]),
    "weak_references": lambda n: len(weakref.WeakValueDictionary({n: Model})),
    "printing": lambda n: print("call", n),
    "logging": lambda n: logger.warning("call %d", n, exc_info=ValueError("no")),
    "attrs": lambda n: attrs.asdict(attrs.evolve(Item(1), size=n)),
    "msgspec": lambda n: msgspec.json.decode(msgspec.json.encode(Packet(n)), type=Packet),
    "pydantic": lambda n: User.model_validate_json(User(name=" a", age=n, joined="2020-01-01").model_dump_json()),
    "pydantic_adapter": lambda n: pydantic.TypeAdapter(list[int]).validate_python([str(n)]),
    "numpy_arithmetic": lambda n: float((np.ones((n, 4)) @ WEIGHTS).mean() + np.percentile(WEIGHTS, 50)),
    "numpy_algebra": lambda n: (np.linalg.inv(np.eye(n + 1)), np.fft.fft(WEIGHTS), np.unique([n, 1]), str(WEIGHTS)),
    "numpy_random": lambda n: (np.random.default_rng(n).normal(size=2), np.random.rand(2)),
}


@idiom
def default_dict(n):
    groups = collections.defaultdict(list)
    groups[n % 2].append(n)
    return dict(groups)


@idiom
def context_managers(n):
    with (
        LOCK,
        scaled(n) as value,
        contextlib.suppress(KeyError),
        decimal.localcontext(prec=3),
        np.errstate(all="ignore"),
    ):
        return value


@idiom
def caught_exception(n):
    try:
        return {}[n]
    except KeyError:
        logger.exception("missing")
        return traceback.format_exc().splitlines()[-1]


@idiom
def ignored_warning(n):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        warnings.warn("old", DeprecationWarning, stacklevel=1)


@idiom
def closure(n):
    total = 0

    def add(amount):
        nonlocal total
        total += amount

    for each in range(n):
        add(each)
    return total


@idiom
def named_cache(n):
    return _price_cache.setdefault(n, 2 * n)


@idiom
def lazy_global(n):
    global _model
    if _model is None:
        _model = Model()
    return _model.predict(n)


@idiom
def archive_in_memory(n):
    with zipfile.ZipFile(buffer := io.BytesIO(), "w") as archive:
        archive.writestr(zipfile.ZipInfo("a"), "b" * n)
    return buffer.getvalue()


class Catalog:
    _instance = None

    def __new__(cls):
        if cls._instance is None:
            cls._instance = super().__new__(cls)
            cls._instance.is_ready = False
        return cls._instance

    def __init__(self):
        if not self.is_ready:
            self.is_ready, self.names = True, ["a"]


@idiom
def singleton_that_init_sets_up(n):
    return Catalog().names * n


@idiom
def pandas_tables(n):
    import pandas as pd

    table = pd.DataFrame({"key": ["a", "b", "a"], "value": [1, n, 3]})
    return table.merge(table, on="key").groupby("key").value_x.apply(lambda each: each.sum()).to_dict()


@idiom
def pandas_text_and_times(n):
    import pandas as pd

    table = pd.read_csv(io.StringIO(f"day,value\n2020-01-01,{n}"), parse_dates=["day"], index_col="day")
    return table.resample("D").mean().rolling(1).sum().to_json(date_format="iso") + str(table)


@idiom
def torch_training(n):
    import torch

    layer = torch.nn.Linear(2, 1)
    optimizer = torch.optim.SGD(layer.parameters(), lr=0.1)
    layer(torch.ones(n, 2)).sum().backward()
    optimizer.step()
    return layer.weight.tolist()


@idiom
def torch_batches(n):
    from torch.utils.data import DataLoader

    return [batch.tolist() for batch in DataLoader(range(n), batch_size=2)]


@idiom
def local_queue(n):
    from queue import PriorityQueue

    frontier = PriorityQueue()
    frontier.put(n)
    return frontier.get()


@idiom
def torch_inference(n):
    import torch

    with torch.no_grad():
        return torch.softmax(torch.arange(3.0) * n, 0).numpy()


@idiom
def scipy_solvers(n):
    from scipy import optimize, sparse, stats

    return optimize.brentq(lambda x: x - n, 0, 9), float(stats.norm.cdf(n)), float(sparse.eye(n).sum())


@idiom
def arrow_tables(n):
    import pyarrow as pa
    import pyarrow.compute as pc

    return pc.sum(pa.table({"n": [n, 1]})["n"]).as_py()


@idiom
def networkx_paths(n):
    import networkx as nx

    return nx.shortest_path(nx.path_graph(n + 1), 0, n)


@idiom
def yaml_documents(n):
    import yaml

    return yaml.safe_load(yaml.safe_dump({"n": n}))


@idiom
def templates(n):
    import jinja2

    return jinja2.Template("{% for x in xs %}{{ x | e }}{% endfor %}").render(xs=range(n))


@idiom
def schemas(n):
    import jsonschema

    return jsonschema.validate({"n": n}, {"properties": {"n": {"type": "integer"}}})


@idiom
def sorted_containers(n):
    from sortedcontainers import SortedDict

    return SortedDict({n: 1, 0: 2}).peekitem(0)


@idiom
def relative_dates(n):
    from dateutil import parser, relativedelta

    return parser.parse("1 May 2020") + relativedelta.relativedelta(months=n)


@idiom
def images(n):
    from PIL import Image

    Image.new("L", (n, n)).resize((2, 2)).save(buffer := io.BytesIO(), "PNG")
    return buffer.getvalue()


@idiom
def markdown(n):
    from markdown_it import MarkdownIt

    return MarkdownIt().render(f"# Title {n}")


@functools.cache
def _requests_metric():
    import prometheus_client

    return prometheus_client.Histogram("requests", "Requests.", ["kind"], registry=None)


@idiom
def metrics(n):
    with _requests_metric().labels("write").time():
        return n


@idiom
def retries(n):
    import tenacity

    return tenacity.retry(stop=tenacity.stop_after_attempt(2))(abs)(n)


@idiom
def tracing(n):
    from opentelemetry import trace

    with trace.get_tracer(__name__).start_as_current_span("call"):
        return n


@idiom
def sql_expressions(n):
    import sqlalchemy as sql

    users = sql.Table("users", sql.MetaData(), sql.Column("id", sql.Integer), sql.Column("name", sql.String))
    return str(sql.select(users.c.name, sql.func.count()).where(users.c.id > n).group_by(users.c.name))


@functools.cache
def _console():
    from rich.console import Console

    return Console()


@idiom
def rich_output(n):
    _console().print(f"[bold]{n}[/bold]", {"n": n})
    _console().log("called")


@idiom
def context_variable_that_is_reset(n):
    token = REQUEST.set(n)
    try:
        return REQUEST.get()
    finally:
        REQUEST.reset(token)


@idiom
def lazy_object_per_thread(n):
    if not hasattr(LOCAL, "model"):
        LOCAL.model = Model()
    return LOCAL.model.predict(n)


@idiom
def setup_in_several_statements(n):
    global _tokenizer
    if _tokenizer is None:
        _tokenizer = Model()
        _tokenizer.words = ["a"]
        _tokenizer.words.append("b")
    return _tokenizer.words[n % 2]


class Singleton:
    _instance = None

    def __new__(cls):
        if cls._instance is None:
            cls._instance = super().__new__(cls)
        return cls._instance

    def __init__(self):
        self.limit = 3


@functools.lru_cache(maxsize=2)
def _divisors(n):
    found = []
    found.extend(each for each in range(1, n + 1) if not n % each)
    return found


IDIOMS |= {
    "imported_generators": lambda n: (rand(), uniform(), choice(PRIMES)),
    "singleton": lambda n: Singleton().limit,
    "cached_lists": lambda n: [sum(_divisors(each)) for each in range(n + 3)],
    "cached_property_of_a_global": lambda n: FIRST_ORDER.double,
    "dispatch_by_name": lambda n: globals()["DESCRIBE".lower()](n) + getattr(sys.modules[__name__], "Color")(1).name,  # noqa: B009
}
FIRST_ORDER = Order(1)
