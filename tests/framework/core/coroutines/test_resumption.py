"""An upgrade resumes a waiting task correctly, or is refused and changes nothing."""

import asyncio
from contextlib import contextmanager

import pytest

import rayrdma
from rayrdma.framework.core.consensus.interface import UPGRADE
from rayrdma.framework.core.serde.calls import pack, unpack
from tests.framework.core.coroutines.driver import Driven
from tests.framework.core.coroutines.test_machine import upgrade

pytestmark = pytest.mark.versions  # the checks read bytecode


def version(body):
    """Return a class whose background task has this body, and then marks its job as done."""
    source = """
class Jobs:
    def __init__(self):
        self.jobs, self.tickets, self.go = {"a": {"state": "waiting", "tries": 0}}, 0, asyncio.Event()
        self.stats = {"runs": {}}

    async def begin(self):
        self.task = asyncio.create_task(self.run())

    async def approve(self):
        self.go.set()

    def leave(self):
        self.tickets -= 1

    @contextmanager
    def counted(self):
        self.tickets += 1
        yield
        self.leave()

    async def run(self):
        job = self.jobs["a"]
        BODY
        job["state"] = "done"
"""
    namespace = {"asyncio": asyncio, "contextmanager": contextmanager, "__name__": __name__}
    exec(source.replace("BODY", "\n        ".join(body.split(" | "))), namespace)
    return namespace["Jobs"]


def waiting(old, new):
    actor = Driven(version(old), versions={b"new": version(new)})
    actor.call("begin")
    actor.sleep(5)
    return actor


def check_ends_after(actor, seconds):
    actor.sleep(seconds - 0.5)
    assert actor.value.jobs["a"]["state"] == "waiting"
    actor.call("approve")
    actor.sleep(1)
    assert (actor.value.jobs["a"]["state"], actor.value.tickets) == ("done", 0)


WAIT, SLEEP, LIMITED = "await self.go.wait()", "await asyncio.sleep(12)", "await asyncio.wait_for(self.go.wait(), 3600)"
COUNTED = f"self.tickets += 1 | {WAIT} | self.tickets -= 1"


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param(WAIT, f"job['tries'] += 1 | {WAIT}", id="a counter in the variable"),
        pytest.param(WAIT, f"self.jobs['b'] = None | {WAIT}", id="a change beside the variable"),
        pytest.param(WAIT, f"self.tickets += 1 | mine = self.tickets | {WAIT} | job['tries'] = mine", id="a ticket"),
        pytest.param(SLEEP, f"async with asyncio.timeout(3600): {SLEEP}", id="a limit around a sleep"),
        pytest.param(LIMITED, f"await asyncio.sleep(0.1) | {LIMITED}", id="a pause before a limit"),
        pytest.param(SLEEP, f"await asyncio.sleep(0.1) | {SLEEP}", id="a pause before a sleep"),
    ],
)
def test_an_upgrade_that_changes_what_a_task_does_before_its_wait_is_refused(old, new):
    actor = waiting(old, new)
    with pytest.raises(rayrdma.UsageError, match=r"^nothing was upgraded, because the background task run is waiting"):
        upgrade(actor)
    check_ends_after(actor, 7)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param(SLEEP, "await asyncio.sleep(60)", id="another delay"),
        pytest.param(SLEEP, f"{SLEEP} | await asyncio.sleep(0.1)", id="a pause after the wait"),
        pytest.param(WAIT, f"await asyncio.sleep(0.1) | {WAIT}", id="a pause that has passed"),
        pytest.param(WAIT, f"self.tickets += 1 | {WAIT}", id="a counter that no variable depends on"),
        pytest.param(COUNTED, COUNTED, id="a count that both versions keep"),
        pytest.param(COUNTED, f"with self.counted(): {WAIT}", id="the same count in other words"),
        pytest.param(LIMITED, WAIT, id="no limit any more"),
    ],
)
def test_any_other_upgrade_resumes_the_task(old, new):
    actor = waiting(old, new)
    upgrade(actor)
    actor.restore()
    check_ends_after(actor, 7)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("old", "new", "name"),
    [
        pytest.param(WAIT, f"self.seen = [] | {WAIT} | self.seen.append(1)", "seen", id="an attribute"),
        pytest.param(WAIT, f"self.stats['runs'][1] = 0 | {WAIT} | self.stats['runs'][1] += 1", "stats", id="a key"),
        pytest.param(COUNTED, WAIT, "tickets", id="a count that is removed"),
        pytest.param(WAIT, f"self.stats[1] = 0 | while True: self.stats[1] += 1; {WAIT}", "stats", id="above a loop"),
        pytest.param(WAIT, COUNTED, "tickets", id="a count"),
        pytest.param(COUNTED, COUNTED.replace("1", "2"), "tickets", id="another amount"),
        pytest.param(WAIT, f"self.tickets += 1 | try: {WAIT} | finally: self.leave()", "tickets", id="a method"),
        pytest.param(WAIT, f"with self.counted(): {WAIT}", "tickets", id="a with block"),
    ],
)
def test_an_upgrade_is_refused_if_a_task_would_miss_a_new_change(old, new, name):
    actor = waiting(old, new)
    with pytest.raises(rayrdma.UsageError, match=rf"^nothing was upgraded, .* the attribute {name} before"):
        upgrade(actor)
    check_ends_after(actor, 7)


ADD, FOREVER = "self.tickets += 1", "while True:"


def moved(template, change=ADD, wait=SLEEP):
    """Return a body with a change above its wait, and one with that change below it."""
    return template.format(f"{change}; {wait}"), template.format(f"{wait}; {change}")


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param(*moved("{}"), id="no loop"),
        pytest.param(*moved("{}", change="self.leave()"), id="in a method"),
        pytest.param(*moved("for _ in range(3): {}"), id="a for loop"),
        pytest.param(*moved("while self.jobs: {}"), id="a loop with a condition"),
        pytest.param(*moved("while True: |  {} |  if self.go.is_set(): break"), id="a loop with a break"),
        pytest.param(*moved("while True: {}", wait=WAIT), id="a loop that waits for an event"),
        pytest.param(*moved(f"{{}} | {FOREVER} {SLEEP}"), id="above a loop"),
        pytest.param(f"{ADD} | {FOREVER} {SLEEP}", f"{FOREVER} {SLEEP}; {ADD}", id="into a loop"),
        pytest.param(f"{FOREVER} {ADD}; {SLEEP}", f"{SLEEP}; {ADD}", id="out of a loop"),
        pytest.param(f"{FOREVER} {ADD}; {SLEEP}", f"try: |  {FOREVER} {SLEEP}; {ADD} | finally: {ADD}", id="finally"),
    ],
)
def test_an_upgrade_is_refused_if_a_task_would_repeat_a_change(old, new):
    actor = waiting(old, new)
    digest = actor.machine.digest()
    with pytest.raises(rayrdma.UsageError, match=r"^nothing was upgraded, .* the attribute tickets before"):
        upgrade(actor)
    assert actor.machine.digest() == digest


@pytest.mark.parametrize(("change", "tickets"), [(ADD, 2), ("self.leave()", -2), ("self.jobs and self.leave()", -2)])
def test_a_periodic_task_may_move_a_change_below_its_sleep(change, tickets):
    actor = waiting(*moved("while True: {}", change))
    upgrade(actor)
    actor.sleep(8)
    assert actor.value.tickets == tickets


@pytest.mark.parametrize("direction", [1, -1], ids=["down", "up"])
def test_an_upgrade_is_refused_if_an_assignment_moves_across_the_wait(direction):
    actor = waiting(*moved("{}", change="self.tickets = 7")[::direction])
    with pytest.raises(rayrdma.UsageError, match="the attribute tickets before"):
        upgrade(actor)


def test_an_upgrade_that_is_already_in_the_log_is_not_checked():
    actor = waiting(*moved("{}"))
    unpack(actor.machine.call(UPGRADE, pack((b"new",)), actor.moment()))
    actor.sleep(8)
    assert actor.value.tickets == 2


def migrating(old, new, edit):
    """Return a waiting actor whose new version replaces the attributes that ``edit`` returns for the old state."""

    def migrate(cls, state):
        instance = cls.__new__(cls)
        vars(instance).update(state, **edit(state))
        return instance

    new_class = version(new)
    new_class.migrate = classmethod(migrate)
    actor = Driven(version(old), versions={b"new": new_class})
    actor.call("begin")
    return actor


@pytest.mark.parametrize("new", [WAIT, COUNTED.replace("1", "2")], ids=["removed", "another amount"])
def test_a_migration_of_the_attribute_does_not_hide_a_different_change(new):
    actor = migrating(COUNTED, new, lambda state: {"tickets": state["tickets"] * 100})
    with pytest.raises(rayrdma.UsageError, match=r"^nothing was upgraded, .* the attribute tickets before"):
        upgrade(actor)
    check_ends_after(actor, 7)


def test_a_change_may_be_edited_to_match_the_migration():
    actor = migrating(COUNTED, COUNTED.replace("1", "100"), lambda state: {"tickets": state["tickets"] * 100})
    upgrade(actor)
    check_ends_after(actor, 7)


CREATES, USES = "self.seen = [0]", f"{WAIT} | self.seen.append(1)"


def test_the_remedy_for_a_new_attribute_works():
    def with_default(body):
        new = version(body)
        new.__setstate__ = lambda self, state: vars(self).update(state, seen=state.get("seen", []))
        actor = Driven(version(WAIT), versions={b"new": new})
        actor.call("begin")
        return actor

    with pytest.raises(rayrdma.UsageError, match="__init__ and __setstate__ and do not change it before that wait"):
        upgrade(waiting(WAIT, f"{CREATES} | {USES}"))
    with pytest.raises(rayrdma.UsageError, match="the versions differ"):  # a default alone is not enough
        upgrade(with_default(f"{CREATES} | {USES}"))
    actor = with_default(USES)
    upgrade(actor)
    check_ends_after(actor, 7)
    assert actor.value.seen == [1]


def test_the_remedy_for_a_new_attribute_names_migrate_if_the_class_has_it():
    with pytest.raises(rayrdma.UsageError, match="__init__ and migrate and do not change it before that wait"):
        upgrade(migrating(WAIT, f"{CREATES} | {USES}", lambda state: {}))
    actor = migrating(WAIT, USES, lambda state: {"seen": []})
    upgrade(actor)
    check_ends_after(actor, 7)
    assert actor.value.seen == [1]


@pytest.mark.parametrize("part", ["self.stats", "self.stats['runs']"])
def test_an_upgrade_is_refused_if_a_task_would_repeat_a_change_through_a_variable(part):
    actor = waiting(f"{part}[len({part})] = 1 | {SLEEP}", f"part = {part} | {SLEEP} | part[len(part)] = 1")
    with pytest.raises(rayrdma.UsageError, match=r"^nothing was upgraded, .* the attribute stats before"):
        upgrade(actor)
    check_ends_after(actor, 7)


def test_the_body_of_a_periodic_task_may_be_edited():
    actor = waiting(*(f"while True: self.tickets += {amount}; {SLEEP}" for amount in (1, 10)))
    upgrade(actor)
    actor.sleep(8)
    assert actor.value.tickets == 11


def test_unchanged_code_is_resumed_although_the_conversion_changes_its_input():
    body = f"self.tickets = len(self.stats) | {WAIT} | self.tickets -= 1"
    new = version(body)
    new.__setstate__ = lambda self, state: vars(self).update(state, stats={})
    actor = Driven(version(body), versions={b"new": new})
    actor.call("begin")
    upgrade(actor)
    check_ends_after(actor, 7)
