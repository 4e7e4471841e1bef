"""Pure idioms of the standard library."""

import base64
import bisect
import collections
import contextlib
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
import os.path
import pathlib
import pickle
import random
import re
import secrets
import shlex
import statistics
import string
import struct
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
import xml.etree.ElementTree as ET
import zlib
import zoneinfo
from email.message import EmailMessage

from tests.framework.corpus.subject import Subject

logger = logging.getLogger(__name__)
ORDERS = [{"id": n, "customer": f"c{n % 3}", "total": 7 * n % 11} for n in range(8)]


class Stage(enum.Enum):
    NEW = "new"
    PAID = "paid"


class Permission(enum.Flag):
    READ = enum.auto()
    WRITE = enum.auto()


@dataclasses.dataclass(order=True)
class Order:
    id: int
    items: list[str] = dataclasses.field(default_factory=list)
    stage: Stage = Stage.NEW

    @functools.cached_property
    def size(self):
        return len(self.items)


class Point(typing.NamedTuple):
    x: int
    y: int


@functools.lru_cache(maxsize=128)
def fibonacci(n):
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)


@functools.singledispatch
def describe(value):
    return "other"


@describe.register
def _(value: int):
    return "number"


class Standard(Subject):
    def __init__(self, size):
        super().__init__(size)
        self.lock, self.random = threading.Lock(), random.Random(7)

    def json_round_trip(self):
        return json.loads(json.dumps(ORDERS, sort_keys=True, indent=2, default=str))

    def regular_expressions(self):
        return re.sub(r"\W+", "-", "Hello, World").lower(), re.match(r"(?P<user>\w+)@(\w+)", "ada@home").groupdict()

    def counters(self):
        totals = collections.defaultdict(int)
        for order in ORDERS:
            totals[order["customer"]] += order["total"]
        return collections.Counter(totals).most_common(2)

    def queues(self):
        heap, recent, cache = [], collections.deque(maxlen=3), collections.OrderedDict(a=1, b=2)
        for order in ORDERS:
            heapq.heappush(heap, (order["total"], order["id"]))
            recent.append(order["id"])
        cache.move_to_end("a")
        return heapq.nsmallest(2, heap), bisect.bisect(list(recent), 6), cache.popitem(last=False)

    def grouping(self):
        key = operator.itemgetter("customer")
        return {name: sum(o["total"] for o in each) for name, each in itertools.groupby(sorted(ORDERS, key=key), key)}

    def dataclass_helpers(self):
        order = dataclasses.replace(Order(1, ["book"]), stage=Stage("paid"))
        return dataclasses.asdict(order), repr(order), order.size, order < Order(2)

    def deep_copy(self):
        return copy.deepcopy([ORDERS, Order(1)])

    def enum_flags(self):
        return Permission.READ in Permission.READ | Permission.WRITE, [stage.name for stage in Stage]

    def pattern_matching(self):
        match Point(1, 2)._replace(x=0):
            case Point(x=0, y=y):
                return y

    def money(self):
        price = (decimal.Decimal("19.99") * 3).quantize(decimal.Decimal("0.1"), decimal.ROUND_HALF_UP)
        return f"{price:,.2f}", fractions.Fraction(1, 3) + 1

    def statistics(self):
        totals = [order["total"] for order in ORDERS]
        return statistics.mean(totals), statistics.stdev(totals), statistics.quantiles(totals), math.fsum(totals)

    def dates(self):
        due = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=30)
        return due.isoformat(), due.strftime("%d %B %Y"), datetime.date.fromisoformat("2030-01-02").isocalendar()[1]

    def date_parsing(self):
        return datetime.datetime.strptime("2030-01-02 03:04", "%Y-%m-%d %H:%M")

    def time_zones(self):
        return datetime.datetime.fromtimestamp(time.time(), zoneinfo.ZoneInfo("Europe/Paris")).isoformat()

    def random_ids(self):
        return str(uuid.uuid4()), secrets.token_urlsafe(8), random.sample(range(99), 3), self.random.gauss(0, 1)

    def hashes(self):
        signature = hmac.new(b"key", b"body", hashlib.sha256).hexdigest()
        password = hashlib.pbkdf2_hmac("sha256", b"secret", b"salt", 10)
        return (
            hmac.compare_digest(signature, signature),
            base64.b64encode(password),
            uuid.uuid5(uuid.NAMESPACE_DNS, "a"),
        )

    def compression(self):
        return gzip.decompress(gzip.compress(b"a" * 99)), zlib.crc32(zlib.compress(struct.pack("<id", 1, 2.0)))

    def pickling(self):
        return pickle.loads(pickle.dumps([ORDERS, Order(1)]))

    def csv_in_memory(self):
        writer = csv.DictWriter(text := io.StringIO(), ["id", "customer", "total"])
        writer.writeheader()
        writer.writerows(ORDERS)
        return list(csv.DictReader(io.StringIO(text.getvalue())))

    def text(self):
        letter = string.Template("Dear $name").substitute(name=unicodedata.normalize("NFKD", "Zoë"))
        return (
            textwrap.fill(html.escape(letter), 5),
            shlex.split("a 'b c'"),
            difflib.get_close_matches("apel", ["apple"]),
        )

    def urls_and_addresses(self):
        query = urllib.parse.parse_qs(urllib.parse.urlparse("https://shop.example/?q=a+b").query)
        return urllib.parse.urlencode(query, True), ipaddress.ip_address("10.0.0.1") in ipaddress.ip_network(
            "10.0.0.0/8"
        )

    def path_names(self):
        path = pathlib.Path("reports") / "june.csv"
        return str(path.with_suffix(".txt")), os.path.splitext(os.path.join("a", "b.c")), fnmatch.fnmatch("a.c", "*.c")

    def xml_and_toml(self):
        return ET.tostring(ET.fromstring("<a><b n='1'/></a>").find("b")), tomllib.loads("[a]\nb = 1")

    def email_message(self):
        message = EmailMessage()
        message["Subject"] = "Your order"
        message.set_content("Thanks")
        return message.as_string()

    def memoization(self):
        return fibonacci(20), describe(1), functools.reduce(operator.mul, range(1, 5))

    def own_lock(self):
        with self.lock, contextlib.suppress(KeyError):
            return self.records[-1]

    def sorted_sets(self):
        return sorted({order["customer"] for order in ORDERS} - {"c1"})

    def logging_and_printing(self):
        logger.warning("order %s is late", 7, extra={"customer": "ada"})
        logging.getLogger("corpus.audit").info("checked")
        print("late", 7)

    def logging_an_exception(self):
        try:
            int("seven")
        except ValueError as error:
            logger.exception("bad quantity")
            return traceback.format_exception_only(error)

    def logging_a_duration(self):
        began = time.perf_counter()
        logger.warning("took %.3f s", time.perf_counter() - began)

    def deprecation_warning(self):
        warnings.warn("corpus: use another method", DeprecationWarning, stacklevel=1)
