"""``cancel_call`` ends all that a call awaits, at every level and however it waits."""

import asyncio

import pytest
import ray

import rayrdma
from rayrdma import cancel_call, list_calls
from rayrdma.framework.earlier import rules
from rayrdma.version import FORMAT

pytestmark = pytest.mark.world


async def directly(reference):
    await reference


async def in_wait(reference):
    await asyncio.wait([asyncio.ensure_future(reference)])


async def in_as_completed(reference):
    for each in asyncio.as_completed([reference]):
        await each


async def beside_a_groups_body(reference):
    async with asyncio.TaskGroup() as group:
        group.create_task(in_wait(reference))
        await asyncio.Event().wait()


async def with_its_own_cancel(reference):
    try:
        await reference
    except asyncio.CancelledError:
        ray.cancel(reference)
        raise


async def shielded(reference):
    await asyncio.shield(reference)


class Link:
    def __init__(self):
        self.has_cleaned_up = False

    async def forward(self, wait, others):
        next_wait = directly if wait is with_its_own_cancel else wait  # which would pass it on by itself
        try:
            await (wait(others[0].forward.remote(next_wait, others[1:])) if others else asyncio.Event().wait())
        finally:
            self.has_cleaned_up = True

    async def give_up(self, others):
        reference = others[0].forward.remote(directly, others[1:])
        await asyncio.sleep(1)
        ray.cancel(reference)

    async def forward_with_id(self, others):
        await others[0].forward.options(call_id="shared").remote(directly, others[1:])

    def is_clean(self):
        return self.has_cleaned_up


def create_chain(length):
    return [rayrdma.replicated(replicas=2)(Link).options(name=f"link-{index}").remote() for index in range(length)]


@pytest.mark.sampled
@pytest.mark.parametrize("wait", [directly, in_wait, in_as_completed, beside_a_groups_body, with_its_own_cancel])
def test_a_cancellation_reaches_every_level(simulated_cluster, wait):
    first, *others = chain = create_chain(4)
    first.forward.options(call_id="root").remote(wait, others)
    simulated_cluster.advance(1)
    assert list_calls(others[-1])
    assert cancel_call(first, "root").state == "cancelled"
    simulated_cluster.advance(1)
    assert [link.is_clean() for link in chain] == [True] * 4
    assert [list_calls(link) for link in others] == [[]] * 3
    for status in (link.status() for link in chain):
        assert (status.tasks.failed, status.messages.due, bool(status.nondeterministic)) == (0, 0, False)


@pytest.mark.slow
def test_a_cancellation_continues_after_a_restore(simulated_cluster):
    first, *others = create_chain(3)
    first.forward.options(call_id="root").remote(in_as_completed, others)
    simulated_cluster.advance(1)
    cancel_call(first, "root")
    simulated_cluster.restart()
    first.is_clean()
    simulated_cluster.advance(10)
    assert [link.is_clean() for link in others] == [True, True]


@pytest.mark.slow
def test_a_shield_ends_the_tree(simulated_cluster):
    first, *others = chain = create_chain(2)
    first.forward.options(call_id="root").remote(shielded, others)
    simulated_cluster.advance(1)
    cancel_call(first, "root")
    simulated_cluster.advance(1)
    assert [link.is_clean() for link in chain] == [True, False]


@pytest.mark.slow
def test_a_methods_own_cancel_ends_only_the_call_that_it_names(simulated_cluster):
    first, *others = create_chain(3)
    first.give_up(others)
    simulated_cluster.advance(1)
    assert [link.is_clean() for link in others] == [True, False]


def test_a_call_with_an_id_is_cancelled_with_the_last_call_that_waits_for_it(simulated_cluster):
    first, *others = create_chain(3)
    for root in "one", "other":
        first.forward_with_id.options(call_id=root).remote(others)
    simulated_cluster.advance(1)
    for root, is_cancelled in ("one", False), ("other", True):
        assert cancel_call(first, root).state == "cancelled"
        simulated_cluster.advance(1)
        assert [link.is_clean() for link in others] == [is_cancelled] * 2
    assert rayrdma.describe_call(others[0], "shared").state == "cancelled"


@pytest.mark.slow
def test_a_stored_cancellation_of_an_earlier_format_still_spares_a_call_with_an_id(simulated_cluster, monkeypatch):
    monkeypatch.setattr(rules.CANCELLED_NAMED_CALLS, "since", FORMAT + 1)
    first, *others = create_chain(2)
    first.forward_with_id.options(call_id="root").remote(others)
    simulated_cluster.advance(1)
    cancel_call(first, "root")
    simulated_cluster.advance(1)
    assert not others[0].is_clean()


@rayrdma.step
async def slowly(value):
    await asyncio.sleep(2)
    return value


class Sharing:
    async def start(self):
        self.shared = slowly.remote("result")
        await self.shared

    async def pass_on(self):
        return await slowly.remote(self.shared)


def test_a_step_that_another_call_takes_as_an_argument_is_spared(simulated_cluster):
    actor = rayrdma.replicated(Sharing).remote()
    actor.start.options(call_id="first").remote()
    second = actor.pass_on.remote()
    simulated_cluster.advance(1)
    assert cancel_call(actor, "first").state == "cancelled"
    assert ray.get(second) == "result"
