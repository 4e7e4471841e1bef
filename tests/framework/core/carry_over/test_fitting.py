"""An upgrade keeps the meaning of Enum members and fields, and fills in defaults, whether or not a call waits."""

from functools import reduce

import pytest

import rayrdma
from rayrdma.framework.core.consensus.interface import UPGRADE, Moment
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.serde.conversion import SerializedInstance
from rayrdma.framework.core.serde.state import dump_with_code
from rayrdma.framework.core.serde.values import load, load_received
from rayrdma.framework.earlier import rules

pytestmark = pytest.mark.versions  # defaults are read from bytecode

SHOP = """
import asyncio, collections, dataclasses, datetime, enum, os, typing

LIMIT = 7
SIZES = 1, 2

class Stage(enum.Enum):
    NEW = enum.auto()
    SHIPPED = enum.auto()

class Extra(enum.Flag):
    GIFT = enum.auto()
    FAST = enum.auto()

@dataclasses.dataclass
class Order:
    stage: Stage
    # more fields

@dataclasses.dataclass(slots=True, frozen=True)
class Slotted:
    size: int
    # more slots

class Pair(typing.NamedTuple):
    left: int
    right: int

class Plain:
    def __init__(self, name, kind="a"):
        self.name = name
        # more of Plain

class Shop:
    def __init__(self, size=3):
        self.approved = asyncio.Event()
        self.order, self.extras = Order(Stage.SHIPPED), Extra.GIFT | Extra.FAST
        self.records = Slotted(1), Pair(1, 2), Plain("pen")
        self.stock = {"pen": 1}
        # more attributes

    async def wait(self):
        await self.approved.wait()
    # more of Shop
"""


def more(what, text):
    indent = " " * (8 if what in ("attributes", "of Plain") else 4)
    return f"# more {what}", f"\n{indent}".join(text.split(" | "))


def migration(statement):
    return more(
        "of Shop", f"@classmethod | def migrate(cls, old): |  new = cls.__new__(cls) |  {statement} |  return new"
    )


INSERTED_MEMBER = "    SHIPPED = ", "    CANCELLED = enum.auto()\n    SHIPPED = "


@pytest.fixture(params=["idle", "waiting"])
def shop(deploy, request):
    actor = deploy(SHOP)
    if request.param == "waiting":
        actor.start("wait")
    return actor


@pytest.mark.sampled
def test_a_release_that_adds_a_field_an_attribute_and_a_member_upgrades_at_the_first_try(shop):
    shop.upgrade(
        INSERTED_MEMBER,
        ("    GIFT = ", "    COLD = enum.auto()\n    GIFT = "),
        more("fields", "tags: list = dataclasses.field(default_factory=list) | note: str = 'none'"),
        more("slots", "weight: int = 4"),
        ('kind="a"', 'kind="a", colour="red"'),
        more("of Plain", "self.colour = colour"),
        more(
            "attributes",
            "self.seen = [] | self.groups = collections.defaultdict(list) | self.last = Stage.NEW | "
            "self.recent = collections.deque([1, 2, 3], maxlen=LIMIT) | self.lock = asyncio.Lock() | "
            "self.prices: dict = {'pen': -2 * LIMIT, 'ink': None}",
        ),
    )
    value = shop.value
    assert (value.order.stage.name, value.extras.name, value.last.name) == ("SHIPPED", "GIFT|FAST", "NEW")
    assert (value.order.tags, vars(value.order)["note"], value.seen, value.groups["a"]) == ([], "none", [], [])
    assert (value.records[0].weight, value.records[2].colour, value.recent.maxlen) == (4, "red", 7)
    assert (value.lock.locked(), value.prices) == (False, {"pen": -14, "ink": None})


@pytest.mark.sampled
@pytest.mark.parametrize(
    "statement",
    [
        "self.a = self.b = self.c = 0",
        "self.a, self.b = 0, None",
        "self.a, self.b = [], {}",
        "self.a, self.b, self.c = [], -LIMIT, set()",
        "self.a, (self.b, self.c), self.d, self.e = [], (1, 2), {}, Stage.NEW",
        "object.__setattr__(self, 'a', list(range(3)))",
        "self.a = datetime.timedelta(seconds=LIMIT) | self.b = list(SIZES) | self.c = dict.fromkeys(Stage, 0)",
        "self.a = Order(Stage.NEW)",
        pytest.param(" | ".join(f"self.n{n} = {n}" for n in range(300)) + " | self.a = 'last'", id="long"),
    ],
)
def test_a_constant_is_filled_in_however_it_is_assigned(shop, statement):
    shop.upgrade(more("attributes", statement))
    new = type(shop.value)()
    names = vars(new).keys() & {*"abcde"}
    assert names
    assert [getattr(shop.value, name) for name in names] == [getattr(new, name) for name in names]


MODELS = """
import asyncio, enum, attrs, pydantic

class Model(pydantic.BaseModel):
    size: int = 1
    # more of Model

@attrs.define
class Slotted:
    size: int = 1
    # more of Slotted

@attrs.frozen(slots=False)
class Frozen:
    size: int = 1
    # more of Frozen

class Shop:
    def __init__(self):
        self.records = [Model(), Slotted(), Frozen()]

    async def wait(self):
        await asyncio.Event().wait()
"""


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
@pytest.mark.parametrize("waits", [False, True])
def test_the_defaults_of_attrs_and_of_pydantics_private_attributes(deploy, waits):
    shop = deploy(MODELS)
    if waits:
        shop.start("wait")
    with pytest.raises(rayrdma.UsageError, match="_n is new, and model_post_init"):
        shop.upgrade(more("of Model", "_n: int = 0 | def model_post_init(self, _): self._n = self.size"))
    with pytest.raises(rayrdma.UsageError, match=r"Frozen\.n is new"):
        shop.upgrade(more("of Frozen", "n: int = attrs.Factory(lambda self: self.size, takes_self=True)"))
    shop.upgrade(
        more("of Model", "_seen: list = pydantic.PrivateAttr(default_factory=list) | _n: int = 3"),
        *(more(f"of {name}", "n: int = 3 | seen: list = attrs.Factory(list)") for name in ("Slotted", "Frozen")),
    )
    assert shop.value.records == type(shop.value)().records
    assert shop.value.records[0]._n == 3


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("edits", "message"),
    [
        ([("SHIPPED", "CANCELLED")], r"lacks Stage\.SHIPPED, .* alias"),
        ([more("fields", "tags: list")], r"Order\.tags is new"),
        (
            [more("fields", "late: bool = False | def __post_init__(self): |  if self.stage: self.late = True")],
            "late is new, and __post_init__, which sets it, does not run",
        ),
        ([more("slots", "n: int = 0 | def __post_init__(self): object.__setattr__(self, 'n', self.size)")], "n is new"),
        ([more("of Plain", "super().__setattr__('n', name)")], r"Plain\.n is new"),
        ([more("of Plain", "setattr(self, 'n', name)")], r"Plain\.n is new"),
        ([more("of Plain", "self.__dict__['n'] = name")], r"Plain\.n is new"),
        ([more("attributes", "self.a = self.b = []")], r"Shop\.a is new"),
        ([more("attributes", "self.a, self.b = size, 0")], r"Shop\.a is new"),
        ([more("attributes", "self.a, self.stock['a'] = [], {}")], r"Shop\.a is new"),
        ([more("attributes", "self.stock['a'], self.a = 1, 2")], r"Shop\.a is new"),
        ([more("attributes", "self.day = datetime.date.today()")], r"Shop\.day is new"),
        ([more("attributes", "self.pid = os.getpid()")], r"Shop\.pid is new"),
        ([more("attributes", "self.size = size")], r"Shop\.size is new"),
        ([more("attributes", "self.count = len(self.stock)")], r"Shop\.count is new"),
        ([more("attributes", "self.mode = 1 if size else 2")], r"Shop\.mode is new"),
        ([more("attributes", "self.mode = size or 2")], r"Shop\.mode is new"),
        ([more("attributes", "if size: self.mode = 1")], r"Shop\.mode is new"),
        ([more("attributes", "self.index = {} | self.index.update(self.stock)")], r"Shop\.index is new"),
        ([more("attributes", "self.reset()"), more("of Shop", "def reset(self): self.n = 0")], r"Shop\.n is new"),
        ([more("of Plain", "self.kind = kind")], r"Plain\.kind is new"),
        ([("self.stock = ", "self.items = ")], "lose the values of stock if items is its new name"),
        (
            [
                ("self.stock = ", "self.items = "),
                more("of Shop", "def __setstate__(self, old): vars(self).update(old)"),
            ],
            "lose the values of stock",
        ),
        (
            [("stage: Stage", "phase: Stage = Stage.NEW"), migration("vars(new).update(old)")],
            "lose the values of stage",
        ),
        ([("stage: Stage", "phase: Stage = Stage.NEW")], "lose the values of stage"),
        ([("right: int", "middle: int\n    right: int")], "Pair .*lacks a field|Pair is pickled without the names"),
        ([("    right: int", "")], "Pair has no field right|Pair is pickled without the names"),
        ([migration("vars(new).update(old); del new.stock")], r"does not set stock|replaces Shop\.stock"),
    ],
)
def test_an_upgrade_that_would_lose_a_value_or_its_meaning_is_refused(shop, edits, message):
    before = shop.machine.digest()
    with pytest.raises(rayrdma.UsageError, match=f"^nothing was upgraded, .*({message})"):
        shop.upgrade(*edits)
    assert shop.machine.digest() == before


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
def test_an_alias_renames_a_member_and_migrate_comes_before_the_defaults(shop):
    shop.upgrade(
        ("SHIPPED = enum.auto()", "SENT = enum.auto()\n    SHIPPED = SENT"),
        more("attributes", "self.count = 0 | self.seen = []"),
        migration("vars(new).update(old); new.count = len(new.stock)"),
    )
    assert (shop.value.order.stage.name, shop.value.count, shop.value.seen) == ("SENT", 1, [])


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
def test_a_class_that_is_gone_is_named(shop):
    with pytest.raises(rayrdma.UsageError, match=r"^nothing was upgraded, .*lacks edited_shop\.Order, which the state"):
        shop.upgrade(("Order", "Purchase"))


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
def test_an_upgrade_that_a_release_has_stored_replays_as_it_ran(deploy):
    shop = deploy(SHOP)
    shop.versions.add(b"new", SHOP.replace(*INSERTED_MEMBER).replace(*more("attributes", "self.seen = []")))
    shop.versions[b""]
    unpack(
        shop.machine.call(UPGRADE, pack((b"new",)), Moment(1, 1, key=b"key", format=rules.FITTED_UPGRADES.since - 1))
    )
    assert (shop.value.order.stage.name, hasattr(shop.value, "seen")) == ("CANCELLED", False)


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
def test_arguments_results_and_states_name_their_members(deploy):
    """A caller or a stored primitive may be from another release than the process that loads the value."""
    shop = deploy(SHOP.replace(*more("of Shop", "def stage(self): return self.order.stage")))
    stage = shop.value.order.stage
    moment = Moment(1, 1, key=b"key", format=rules.FITTED_UPGRADES.since - 1)
    by_name = pack((stage,)), shop.machine.call("stage", pack(), shop.moment()), dump_with_code([stage])
    released = shop.machine.call("stage", pack(), moment)
    shop.versions.add(b"new", SHOP.replace(*INSERTED_MEMBER))
    arguments, result, state = map(load, by_name)
    assert [each.name for each in (arguments[0][0], result, state[0])] == ["SHIPPED"] * 3
    assert b"find_member" not in released  # its replay compares these bytes


RIGHTS = """
import asyncio, enum

class Right(enum.IntFlag):
    READ = enum.auto()
    WRITE = enum.auto()
    ALL = READ | WRITE
    DEFAULT = 0

class Shop:
    def __init__(self):
        self.rights = [Right.READ | Right.WRITE, Right.READ | 256, Right(0)]

    async def wait(self):
        await asyncio.Event().wait()
"""
NEW_RIGHT = ("    READ = ", "    ADMIN = enum.auto()\n    READ = "), ("ALL = ", "ALL = ADMIN | "), ("= 0", "= READ")


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
@pytest.mark.parametrize("waits", [False, True])
def test_a_combination_keeps_its_flags_although_its_name_gains_one(deploy, waits):
    shop = deploy(RIGHTS)
    if waits:
        shop.start("wait")
    arguments = pack(shop.value.rights)
    shop.upgrade(*NEW_RIGHT)
    for rights in shop.value.rights, load(arguments)[0]:
        assert [each.name for each in rights] == ["READ|WRITE", "READ|256", None]


def test_a_combination_of_a_scripts_flags_keeps_them():
    old, new = {"__name__": "__main__"}, {"__name__": "__main__"}
    exec(RIGHTS, old)
    exec(reduce(lambda source, edit: source.replace(*edit), NEW_RIGHT, RIGHTS), new)
    shop = old["Shop"]()
    received, _ = load_received(pack(shop.rights), new["Shop"])
    for rights in received, SerializedInstance(shop, new["Shop"]).rebuild().rights:
        assert [(type(each), each.value) for each in rights] == [(new["Right"], bits) for bits in (6, 258, 0)]


RECORDS = """
import asyncio, dataclasses, enum, typing
import attrs, msgspec, pydantic

class Stage(enum.Enum):
    NEW = enum.auto()
    SHIPPED = enum.auto()

{header}
    size: int
    # more fields
    weight: int = 0

class Shop:
    def __init__(self):
        self.record = Record(size=1, weight=2)

    def put(self, record):
        self.record = record

    async def wait(self):
        await asyncio.Event().wait()
"""
HEADERS = {
    "@dataclasses.dataclass\nclass Record:": "dataclasses.field(default_factory=tuple)",
    "@dataclasses.dataclass(slots=True)\nclass Record:": "()",
    "@dataclasses.dataclass(slots=True, frozen=True)\nclass Record:": "()",
    "@attrs.define\nclass Record:": "attrs.Factory(tuple)",
    "class Record(pydantic.BaseModel):": "()",
    "class Record(typing.NamedTuple):": "()",
    "class Record(msgspec.Struct):": "()",
}


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("header", HEADERS)
def test_an_inserted_field_gets_its_default_in_the_state_and_from_an_older_caller(deploy, header, waits):
    shop = deploy(RECORDS.format(header=header))
    if waits:
        shop.start("wait")
    arguments = pack((shop.value.record,))
    edit = more("fields", f"tags: tuple = {HEADERS[header]}")
    if waits and "NamedTuple" in header:  # the waiting code may unpack it
        with pytest.raises(rayrdma.UsageError, match="keep its fields in their places"):
            shop.upgrade(edit)
        return
    shop.upgrade(edit)
    expected = type(shop.value)().record
    assert shop.value.record == expected
    unpack(shop.machine.call("put", arguments, shop.moment()))
    assert shop.value.record == expected


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
@pytest.mark.parametrize(
    ("decorator", "edit", "message"),
    [
        ("dataclasses.dataclass", ("weight", "grams"), "may be another name for its weight"),
        ("attrs.define", ("weight", "grams"), "may be another name for its weight"),
        (
            "dataclasses.dataclass",
            more("fields", "n: int = 0 | def __post_init__(self): self.n = self.size"),
            "which __post_init__ sets",
        ),
    ],
)
def test_an_argument_gets_no_default_in_place_of_another_value(deploy, decorator, edit, message):
    shop = deploy(RECORDS.format(header=f"@{decorator}\nclass Record:"))
    arguments = pack((shop.value.record,))
    shop.call("put", None)
    shop.upgrade(edit)
    with pytest.raises(AttributeError, match=f"^the call was not executed, because .*{message}; set it in"):
        unpack(shop.machine.call("put", arguments, shop.moment()))


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
def test_a_caller_ignores_a_field_that_an_actor_would_lose(deploy):
    shop = deploy(RECORDS.format(header="class Record(typing.NamedTuple):"))
    packed = pack((shop.value.record,))
    shop.call("put", None)
    shop.upgrade(("    weight: int = 0", ""))
    assert load_received(packed)[0] == ((1,),)
    with pytest.raises(AttributeError, match="Record has no field weight"):
        unpack(shop.machine.call("put", packed, shop.moment()))


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
def test_a_model_that_holds_the_numbers_of_members_keeps_their_meaning(deploy):
    header = "class Record(pydantic.BaseModel, use_enum_values=True):\n    stages: list[Stage] | None = [2]"
    shop = deploy(RECORDS.format(header=header))
    packed = pack((shop.value.record,))
    with pytest.raises(rayrdma.UsageError, match=r"^nothing was upgraded, .*Stage\.SHIPPED is no longer 2; keep"):
        shop.upgrade(INSERTED_MEMBER)
    shop.upgrade(("SHIPPED = enum.auto()", "SHIPPED = enum.auto()\n    LOST = enum.auto()"))
    shop.call("put", None)
    shop.upgrade(INSERTED_MEMBER)
    with pytest.raises(AttributeError, match="is no longer 2"):
        load_received(packed)


KEYED = "self.record = Record(size=1, weight=2)", "self.record = {Record(size=1, weight=2): 'a'}"


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize(
    ("decorator", "default"),
    [
        ("dataclasses.dataclass(frozen=True)", "dataclasses.field(default_factory=tuple)"),
        ("dataclasses.dataclass(frozen=True, slots=True)", "()"),
        ("dataclasses.dataclass(unsafe_hash=True, slots=True)", "()"),
        ("attrs.frozen", "()"),
        ("attrs.frozen(slots=False)", "()"),
    ],
)
def test_a_key_gets_its_default_before_it_is_hashed(deploy, decorator, default, waits):
    shop = deploy(RECORDS.format(header=f"@{decorator}\nclass Record:").replace(*KEYED))
    if waits:
        shop.start("wait")
    with pytest.raises(rayrdma.UsageError, match=r"^nothing was upgraded, .*tags.*__setstate__"):
        shop.upgrade(more("fields", "tags: tuple"))
    shop.upgrade(more("fields", f"tags: tuple = {default}"))
    assert shop.value.record == type(shop.value)().record


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
@pytest.mark.parametrize("options", ["slots=True", "slots=True, unsafe_hash=True"])
def test_a_slot_can_be_removed_but_not_renamed(deploy, options):
    shop = deploy(RECORDS.format(header=f"@dataclasses.dataclass({options})\nclass Record:"))
    with pytest.raises(rayrdma.UsageError, match=r"^nothing was upgraded, .*weight"):
        shop.upgrade(("weight", "grams"))
    shop.upgrade(("    weight: int = 0", ""), (", weight=2", ""))
    assert shop.value.record == type(shop.value)().record


SWEEP = "async def sweep(self, n=0): await asyncio.sleep(9) | def spawn(self, work): asyncio.create_task(work)"


@pytest.mark.sampled
@pytest.mark.parametrize(
    "statement",
    [
        "asyncio.create_task(self.sweep())",
        "self.task = asyncio.get_running_loop().create_task(self.sweep(size))",
        "[asyncio.ensure_future(self.sweep(n)) for n in range(2)]",
        "self.spawn(self.sweep())",
        "asyncio.create_task(self.order.sweep())",
        "async def sweep(): pass | asyncio.create_task(sweep())",
    ],
)
def test_a_task_that_only_the_new_constructor_starts_is_refused(shop, statement):
    shop.upgrade(more("of Shop", f"{SWEEP} | async def once(self): await self.sweep(1) | # more of Shop"))
    with pytest.raises(rayrdma.UsageError, match=r"^nothing was upgraded, .*starts the new task sweep"):
        shop.upgrade(more("attributes", statement))


def test_a_task_that_a_method_has_started_may_move_to_the_constructor(shop):
    shop.upgrade(more("of Shop", f"{SWEEP} | def start(self): self.task = asyncio.create_task(self.sweep())"))
    shop.call("start")
    shop.upgrade(more("attributes", "self.start()"))
    shop.upgrade(("self.start()", "self.task = asyncio.create_task(self.sweep(size))"))
    shop.upgrade(("self.task = asyncio.create_task(self.sweep(size))", "self.spawn(self.sweep())"), ("work", "job"))
