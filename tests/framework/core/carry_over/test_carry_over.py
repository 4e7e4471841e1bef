"""Rules D4 and D5: started functions finish with their own code across an upgrade, or it is refused."""

from contextlib import nullcontext

import pytest

import rayrdma
from rayrdma.framework.core.coroutines.upgrade import MidRound

pytestmark = pytest.mark.versions  # the checks read bytecode

SHOP = """
import asyncio, contextlib, dataclasses, functools, math

FEE = 1

def tax(amount, rate=10):
    return amount // rate

def retried(function):
    @functools.wraps(function)
    async def wrapper(*args):
        for _ in range(2):
            with contextlib.suppress(KeyError):
                return await function(*args)
    return wrapper

@dataclasses.dataclass
class Order:
    amount: int

    def total(self):
        return self.amount + 0
    # more of Order

class Base:
    def name(self):
        return "base"

class Shop(Base):
    def __init__(self):
        self.approved = asyncio.Event()
        self.lock = asyncio.Lock()
        self.orders = {}
        self.log = []
        self.money = 0

    def approve(self):
        self.approved.set()

    def name(self):
        return "shop"

    def book(self, amount, note):
        self.money += amount
        return "booked"

    def prepare(self):
        self.log.append("began")

    async def order(self, amount):
        order = self.orders[amount] = Order(amount)
        self.prepare()
        async with self.lock:
            try:
                await self.approved.wait()
            finally:
                self.log.append("ended")
        return "old", self.book(order.total() + tax(amount) + FEE, note="paid")

    async def wait(self):
        await self.approved.wait()
        return "first"

    def begin(self):
        self.task = asyncio.create_task(self.sweep())

    async def sweep(self):
        await asyncio.sleep(1)
        try:
            while True:
                await asyncio.sleep(10)
                self.log.append("swept")
        finally:
            self.log.append("cleaned")
    # more of Shop
"""
EDIT = '"old"', '"new"'
EDITED_SWEEP = '"swept"', '"mopped"'


def added(text, to="Shop"):
    return f"# more of {to}", "\n    ".join(["", *text.split(" | "), f"# more of {to}"])


def migration(statement):
    start = "@classmethod | def migrate(cls, old): |  new = cls() |  vars(new).update(old)"
    return added(f"{start} |  {statement} |  return new")


def finish(actor, ticket):
    actor.call("approve")
    return actor.result(ticket)


@pytest.mark.sampled
def test_an_unedited_workflow_continues_with_new_helpers_and_globals(deploy):
    actor = deploy(SHOP)
    tickets = [actor.start("order", amount) for amount in (100, 200)]
    actor.upgrade(("FEE = 1", "\n\nFEE = 2"), ("rate=10", "rate=5"), ("+ 0", "+ 1000"), ('"booked"', '"entered"'))
    assert actor.older_code == {}
    assert [finish(actor, ticket) for ticket in tickets] == [("old", "entered")] * 2
    assert (actor.value.money, actor.value.log) == (1122 + 1242, ["began", "began", "ended", "ended"])


@pytest.mark.sampled
def test_an_edited_workflow_needs_consent_and_finishes_with_its_own_code(deploy):
    actor = deploy(SHOP)
    ticket = actor.start("order", 100)
    with pytest.raises(rayrdma.UsageError, match=r"it edits Shop\.order, in which .* pass let_finish=True"):
        actor.upgrade(EDIT)
    actor.upgrade(EDIT, ("FEE = 1", "FEE = 2"), let_finish=True)
    assert actor.older_code == {"v0": {"Shop.order": 1}}
    assert (finish(actor, ticket), actor.value.money) == (("old", "booked"), 112)
    assert (actor.call("order", 1), actor.older_code) == (("new", "booked"), {})


@pytest.mark.sampled
def test_a_docstring_is_no_edit(deploy):
    actor = deploy(SHOP)
    ticket = actor.start("order", 100)
    actor.upgrade(("def order(self, amount):", 'def order(self, amount):\n        "Take an order."'))
    assert (actor.older_code, finish(actor, ticket)) == ({}, ("old", "booked"))


@pytest.mark.sampled
def test_a_snapshot_never_runs_older_code_again_as_the_new(deploy):
    actor = deploy(SHOP)
    ticket = actor.start("wait")
    actor.upgrade(('"first"', '"second"'), let_finish=True)
    actor.call("name")
    assert actor.blockers() == []
    actor.restore()
    assert finish(actor, ticket) == "first"


@pytest.mark.sampled
def test_three_versions_side_by_side_and_back(deploy):
    actor = deploy(SHOP)
    tickets = [actor.start("order", 10)]
    actor.upgrade(EDIT, let_finish=True)
    actor.upgrade(added("def ping(self): pass"))  # the consent to the earlier edit stands
    tickets.append(actor.start("order", 20))
    actor.upgrade(('"new"', '"newest"'), let_finish=True)
    assert actor.older_code == {"v0": {"Shop.order": 1}, "v2": {"Shop.order": 1}}
    actor.upgrade(('"newest"', '"old"'), let_finish=True)
    assert actor.older_code == {"v2": {"Shop.order": 1}}
    assert [finish(actor, ticket)[0] for ticket in tickets] == ["old", "new"]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("f = tax |  await self.wait() |  return f(100)", 20),
        ("f = self.book |  await self.wait() |  return f(1, '')", "entered"),
        ("return self.book(1, await self.wait())", "entered"),
        ("f = lambda: tax(100) |  await self.wait() |  return f()", 20),
        ("f = functools.partial(tax, 100) |  await self.wait() |  return f()", 20),
        ("rest = (tax(n) for n in [100]) |  await self.wait() |  return [*rest]", [20]),
        ("await self.wait() |  return super().name()", "new base"),
        ("f = super().name |  await self.wait() |  return f()", "new base"),
        ("order = Order(1) |  await self.wait() |  return isinstance(order, Order)", True),
        ("await asyncio.gather(self.wait(), asyncio.wait_for(self.wait(), 9)) |  return tax(100)", 20),
    ],
)
def test_what_a_variable_holds_is_new_too(deploy, body, expected):
    actor = deploy(SHOP.replace(*added(f"async def run(self): |  {body}")))
    ticket = actor.start("run")
    actor.upgrade(("rate=10", "rate=5"), ('"booked"', '"entered"'), ('"base"', '"new base"'))
    assert finish(actor, ticket) == expected


def test_a_retry_runs_the_new_code(deploy):
    actor = deploy(SHOP.replace(*added("@retried | async def run(self): |  await self.wait() |  raise KeyError")))
    ticket = actor.start("run")
    actor.upgrade(("raise KeyError", "return 'fixed'"), let_finish=True)
    assert finish(actor, ticket) == "fixed"


@pytest.mark.sampled
def test_a_queued_call_starts_in_the_new_code(deploy):
    actor = deploy(SHOP, limits={"": 1})
    tickets = [actor.start("order", amount) for amount in (1, 2)]
    actor.upgrade(EDIT, let_finish=True)
    assert [finish(actor, ticket)[0] for ticket in tickets] == ["old", "new"]


def test_old_code_keeps_an_import_that_the_new_class_does_not_use(deploy):
    actor = deploy(SHOP.replace('"first"', "math.floor(1.5)"))
    ticket = actor.start("wait")
    actor.upgrade(("math.floor(1.5)", "2"), let_finish=True)
    assert finish(actor, ticket) == 1


@pytest.mark.sampled
def test_a_subclass_that_overrides_a_workflow_edits_it(deploy):
    actor = deploy(SHOP.replace('"first"', "super().name()"))
    ticket = actor.start("wait")
    subclass = "# more of Shop", "\nclass Later(Shop):\n    async def wait(self): pass\nShop = Later"
    with pytest.raises(rayrdma.UsageError, match="let_finish"):
        actor.upgrade(subclass)
    actor.upgrade(subclass, let_finish=True)
    assert (actor.older_code, finish(actor, ticket)) == ({"v0": {"Shop.wait": 1}}, "base")


SET_STATE = "def __setstate__(self, state): |  vars(self).update(state) |  "


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("edit", "message"),
    [
        (("book(", "enter("), r"lacks Shop\.book, which the waiting code of Shop\.order uses; keep it"),
        (("tax(", "duty("), "lacks tax,"),
        (("FEE", "CHARGE"), "lacks FEE,"),
        (("total(", "sum("), r"lacks Order\.total,"),
        (("note", "remark"), r"the new Shop\.book does not fit .*; keep its signature"),
        (("rate=10", "rate"), "the new tax does not fit .*missing a required argument: 'rate'"),
        (("amount, rate=10", "rate=10, amount=0"), "the parameter amount has moved"),
        (("def book", "async def book"), "it has become async"),
        (
            ("    amount: int", "    amount: int\n    tags: list"),
            r"Order\.tags is new, and existing",
        ),
        (migration("new.money = new.money * 1.0"), r"changes or replaces Shop\.money, .*; keep that value"),
        (migration("new.log[0] = 'started'"), r"Shop\.log"),
        (migration("new.orders = dict(new.orders)"), r"Shop\.orders"),
        (migration("new.approved = asyncio.Event()"), r"Shop\.approved"),
        (migration("new.orders[100].amount *= 100"), r"Order\.amount"),
        (migration("del new.money"), r"Shop\.money"),
        (migration("new.callback = new.approve"), "refers to the instance that migrate returns"),
        (added(SET_STATE + "self.money += 1"), r"Shop\.money"),
        (added(SET_STATE + "self.amount *= 100", "Order"), r"Order\.amount"),
    ],
)
def test_a_refused_upgrade_changes_nothing(deploy, edit, message):
    actor = deploy(SHOP)
    ticket = actor.start("order", 100)
    with pytest.raises(rayrdma.UsageError, match=f"^nothing was upgraded, .*{message}"):
        actor.upgrade(edit, let_finish=True)
    assert (finish(actor, ticket), actor.value.money, actor.value.log) == (("old", "booked"), 111, ["began", "ended"])


@pytest.mark.sampled
@pytest.mark.parametrize(
    "edits",
    [
        [("book(", "enter("), added("book = enter")],
        [("prepare(", "set_up(")],  # the workflow has got past it
        [("def order", "def purchase")],
        [("amount, note)", "amount, note, urgent=False)")],
        [("amount, rate=10):\n    return amount // rate", "net):\n    return net // 10")],
        [migration("new.cents = old['money'] * 100")],
        [added(SET_STATE + "vars(self).setdefault('cents', 0)")],
        [added(SET_STATE + "vars(self).setdefault('tags', [])", "Order")],
    ],
)
def test_a_compatible_edit_is_accepted(deploy, edits):
    actor = deploy(SHOP)
    ticket = actor.start("order", 100)
    actor.upgrade(*edits, let_finish=True)
    assert (finish(actor, ticket), actor.value.money) == (("old", "booked"), 111)
    assert hasattr(actor.value, "cents") == ("cents" in actor.source)


@pytest.mark.sampled
@pytest.mark.parametrize(
    "use",
    [
        "self.orders[1].total()",
        "[each.total() for each in self.orders.values()]",
        "(lambda: Order.total)()",
        "self.book(await self.wait() if self.log else [n for n in 'a'], note=tax(1) or 2)",
        "self.book(*self.log)",
    ],
)
def test_indirect_uses_are_checked(deploy, use):
    actor = deploy(SHOP.replace('"first"', use))
    actor.call("approve")
    actor.call("order", 1)
    actor.value.approved.clear()
    actor.restore()
    actor.start("wait")
    with pytest.raises(rayrdma.UsageError, match=r"lacks Order\.total|the new Shop\.book does not fit"):
        actor.upgrade((use, "None"), ("total(", "sum("), ("amount, note)", "amount, note, by)"), let_finish=True)


@pytest.mark.sampled
@pytest.mark.parametrize("seconds", [0.5, 5])
@pytest.mark.parametrize("is_call", [False, True])
def test_an_edited_endless_task_must_be_restarted(deploy, seconds, is_call):
    actor = deploy(SHOP)
    actor.start("sweep") if is_call else actor.call("begin")
    ticket = actor.start("order", 100)
    actor.sleep(seconds)
    with pytest.raises(rayrdma.UsageError, match=r"it edits Shop\.sweep, .* pass restart=\['sweep'\]"):
        actor.upgrade(EDITED_SWEEP, let_finish=True)
    actor.upgrade(EDITED_SWEEP, restart=["sweep"])
    actor.sleep(12)
    assert actor.value.log == ["began", *["cleaned"] * (seconds > 1), "mopped"]
    assert (actor.older_code, actor.table.failures, finish(actor, ticket)) == ({}, [], ("old", "booked"))


def test_restart_leaves_an_unedited_task_alone(deploy):
    actor = deploy(SHOP)
    actor.call("begin")
    actor.sleep(10)
    actor.upgrade(EDIT, restart=["sweep"])
    actor.sleep(2)
    assert actor.value.log == ["swept"]


@pytest.mark.sampled
def test_a_restarted_task_needs_its_function_but_not_its_old_helpers(deploy):
    actor = deploy(SHOP.replace('self.log.append("swept")', "self.prepare()"))
    actor.call("begin")
    actor.sleep(5)
    with pytest.raises(rayrdma.UsageError, match="cannot start the background task sweep"):
        actor.upgrade(("sweep(", "mop("), restart=["sweep"])
    actor.upgrade(("prepare(", "set_up("), restart=["sweep"])
    actor.sleep(12)
    assert actor.value.log == ["cleaned", "began"]


def test_a_blocker_is_named(deploy):
    body = "async def run(self): |  view = memoryview(bytearray(1)) |  await self.wait() |  return len(view)"
    actor = deploy(SHOP.replace(*added(body)))
    actor.start("run")
    with pytest.raises(rayrdma.UsageError, match=r"a call of Shop\.run must finish .* the variable view"):
        actor.upgrade(EDIT)


def running(deploy, body, top=""):
    """Return an actor with more definitions, and the ticket of a waiting call with this body."""
    source = SHOP.replace("class Base:", top.replace(" | ", "\n") + "\nclass Base:")
    actor = deploy(source.replace(*added(f"async def run(self): |  {body}")))
    return actor, actor.start("run")


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("body", "top", "edit"),
    [
        ("f = STEP.amount", "def g(): return 1 | STEP = Order(g)", ("return 1", "return 2")),
        ("f = h()", "def g(): return 1 | def h(f=g): return f", ("return 1", "return 2")),
        ("f = g", "def g(): return 1", ("def g(): return 1", "def h(): return 2\ng = h")),
        ("f = g", "def g(): return 1", ("def g()", "@(lambda f: lambda: 2 * f())\ndef g()")),
        ("f = T[0]", "T = [] | @T.append | def _(): return 2 | def _(): pass", ("T = []", "T = []\ndef _(): 0")),
        ("class L: |   def f(_): return self.money + FEE |  f = L().f", "", ("FEE = 1", "FEE = 2")),
    ],
)
def test_a_held_function_finds_its_successor(deploy, body, top, edit):
    actor, ticket = running(deploy, f"{body} |  await self.wait() |  return f()", top)
    actor.upgrade(edit)
    assert finish(actor, ticket) == 2


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("held", "use", "top", "edit", "message"),
    [
        ("self.book", "x(1, '')", "", ("amount, note)", "amount, note, by)"), r"Shop\.book does not fit"),
        ("1", "Order(x).amount", "", ("amount", "cents"), r"lacks Order\.amount"),
        ("Order(1)", "x.amount", "", ("Order", "Sale"), r"lacks \S*Order"),
        ("K()", "x.paid", "class K: |  @property |  def paid(_): pass", ("@property", ""), "has become a function"),
        (
            "K(1, 2)",
            "x.b",
            "import typing | class K(typing.NamedTuple): a: int; b: int",
            ("a: int; b", "b: int; a"),
            "fields",
        ),
        ("functools.partial(tax, rate=2)", "x(1)", "", ("rate", "share"), "tax does not fit"),
        ("{'rate': 2}", "tax(1, **x)", "", ("rate", "share"), "tax does not fit"),
        ("Order(await self.wait())", "x", "", ("amount: int", "id: int; amount: int"), "Order does not fit"),
        ("[K()]", "x[0].update()", "class K: |  def update(_): pass", ("update", "amend"), r"lacks K\.update"),
        ("1", "K().due", "class K: |  def __init__(k): k.due = 1", ("due", "owed"), r"lacks K\.due"),
        ("K(5)", "x", "@dataclasses.dataclass | class K: qty: int = 1", ("qty", "num"), "lose the values of qty"),
        ("1", "t.options().remote(x)", "import ray | @ray.remote | def t(a): pass", ("(a)", "(a, b)"), "does not fit"),
    ],
)
def test_held_values_and_later_ones_are_checked(deploy, held, use, top, edit, message):
    actor, _ = running(deploy, f"x = {held} |  await self.wait() |  return {use}, 'before'", top)
    with pytest.raises(rayrdma.UsageError, match=message):
        actor.upgrade(edit, ("'before'", "'after'"), let_finish=True)


@pytest.mark.sampled
@pytest.mark.parametrize(
    "body",
    [
        "self.prepare() |  async with asyncio.timeout(30): await self.sweep()",
        "while True: |   await self.order(1) |   await asyncio.sleep(99)",
    ],
)
def test_an_edited_helper_that_will_end_restarts_nothing(deploy, body):
    actor, _ = running(deploy, body)
    actor.sleep(2)
    actor.upgrade(EDIT, EDITED_SWEEP, let_finish=True, restart=["run"])
    actor.sleep(2)
    assert actor.value.log == ["began"]


@pytest.mark.sampled
def test_a_nested_loop_finishes_with_its_workflow(deploy):
    beat = "async def beat(): |   while True: await asyncio.sleep(7)"
    actor, ticket = running(deploy, f"{beat} |  t = asyncio.create_task(beat()) |  await self.wait() |  t.cancel()")
    actor.upgrade(("sleep(7)", "sleep(8)"), let_finish=True)
    assert (finish(actor, ticket), actor.older_code) == (None, {})


def test_a_migration_must_keep_the_result_of_a_future(deploy):
    actor, _ = running(deploy, "self.f = asyncio.Future() |  self.f.set_result([1]) |  await self.wait()")
    with pytest.raises(rayrdma.UsageError, match=r"changes or replaces Shop\.f"):
        actor.upgrade(added("def __setstate__(self, old): |  vars(self).update(old) |  self.f.result()[0] *= 100"))


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("loop", "is_idle"),
    [
        ("while True: await asyncio.Queue().get(); await self.wait()", True),
        ("while True: await asyncio.sleep(1); self.prepare(); await asyncio.sleep(9)", True),
        ("while self.lock: await asyncio.sleep(1); await asyncio.sleep(9)", True),
        ("while True: |   try: await asyncio.sleep(1); await asyncio.sleep(9) |   except KeyError: print()", True),
        ("await self.sweep()", True),
        ("while not self.approved.is_set(): |   await asyncio.sleep(1); await asyncio.sleep(9)", True),
        ("while True: await asyncio.wait_for(self.order(1), 30)", False),
        ("while True: job = len(self.log); await asyncio.sleep(9); self.log.append(job)", False),
        ("while True: await self.order(1)", False),
        ("while True: await self.sweep()", False),
        ("while True: job = await asyncio.sleep(1); await self.approved.wait(); self.log.append(job)", False),
        ("while True: |   for job in 'ab': await asyncio.sleep(9)", False),
        ("while True: |   for job in 'ab': self.prepare() |   await asyncio.sleep(9)", True),
        ("async with asyncio.TaskGroup() as g: |   while 1: await asyncio.sleep(1); g.create_task(self.wait())", False),
    ],
)
def test_a_restart_drops_no_job(deploy, loop, is_idle):
    actor, _ = running(deploy, f"self.money = 111 |  {loop}")
    actor.sleep(2)
    with nullcontext() if is_idle else pytest.raises(MidRound, match="interrupt=True"):
        actor.upgrade(("111", "222"), restart=["run"], between_rounds=True)
    actor.sleep(1)
    assert actor.value.money == (222 if is_idle else 111)


def test_another_keyword_is_an_edit(deploy):
    actor, _ = running(deploy, "await self.wait() |  return dict(days=1)")
    with pytest.raises(rayrdma.UsageError, match=r"it edits Shop\.run"):
        actor.upgrade(("days=", "hours="))


DISPATCHER = """
import asyncio

class Shop:
    def __init__(self):
        self.queue, self.slots, self.started = asyncio.Queue(), asyncio.Semaphore(2), []

    def begin(self):
        self.task = asyncio.create_task(self.dispatch())

    def submit(self, job):
        self.queue.put_nowait(job)

    def finish(self):
        self.slots.release()

    async def dispatch(self):
        while True:
            await self.slots.acquire()
            self.started.append(("old", await self.queue.get()))
"""


@pytest.mark.sampled
@pytest.mark.parametrize("between_rounds", [True, False])
@pytest.mark.parametrize("running", [1, 2])
def test_an_idle_loop_returns_its_permit_when_it_is_restarted(deploy, running, between_rounds):
    actor = deploy(DISPATCHER)
    actor.call("begin")
    for job in range(running):
        actor.call("submit", job)
    actor.upgrade(EDIT, restart=["dispatch"], between_rounds=between_rounds)
    actor.call("finish")
    for job in range(running, 5):
        actor.call("submit", job)
    assert actor.value.started == [("old" if job < running else "new", job) for job in range(3)]


@pytest.mark.parametrize("deploy", ["module"], indirect=True)
def test_a_loop_that_may_have_skipped_its_permit_is_not_between_rounds(deploy):
    actor = deploy(DISPATCHER.replace("await self.slots", "if self.started: await self.slots"))
    actor.call("begin")
    with pytest.raises(MidRound):
        actor.upgrade(EDIT, restart=["dispatch"], between_rounds=True)
