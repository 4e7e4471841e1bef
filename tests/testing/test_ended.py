"""What a test has obtained in a simulation gives one line after the block, and never starts a real Ray."""

import asyncio
import copy
import pickle
from contextlib import nullcontext

import pytest
import ray

import rayrdma
from rayrdma.testing import SimulatedCluster
from tests.tally import Tally

LATER = pytest.mark.parametrize("later", [False, True], ids=["outside", "in a later block"])
LAMP = rayrdma.Region("lamp", 1, rayrdma.everyone(2))


@pytest.fixture(autouse=True)
def no_real_ray(monkeypatch):
    monkeypatch.setattr(ray, "init", lambda *args, **kwargs: pytest.fail("a real Ray was started"))


def is_refused(use):
    try:
        use()
    except rayrdma.UsageError as error:
        return str(error).startswith("this simulated cluster has ended")
    return False


@pytest.mark.sampled
@LATER
def test_a_pickle_loads_only_in_its_own_block(later):
    def create():
        alone, pooled = Tally.options(name="alone").remote(), Tally.options(pool="pool").remote()
        things = alone, pooled, alone.add, rayrdma.Lock("lock"), rayrdma.Group("group"), alone.get.remote()
        pickles = [dumps(thing) for thing in things for dumps in (pickle.dumps, ray.cloudpickle.dumps)]
        loaded = [pickle.loads(data) for data in pickles]
        loaded[0].add(), loaded[2].add(), copy.deepcopy(pooled).add()
        assert (alone.get(), pooled.get()) == (1, 2)
        return pickles

    with SimulatedCluster():
        pickles = create()
    with SimulatedCluster() if later else nullcontext():
        if later:
            create()  # the same seed, so these actors have the same ids
        assert [is_refused(lambda data=data: pickle.loads(data)) for data in pickles] == [True] * 12


@pytest.mark.sampled
@LATER
def test_everything_from_a_block_is_refused_after_it(later):
    with SimulatedCluster():
        tally, lock, jobs = Tally.remote(), rayrdma.Lock(), rayrdma.Queue()
        group, election = rayrdma.Group("group", processes=2, regions=[LAMP]), rayrdma.Election()
        member, joined, copied = group.join(0), tally.join(), pickle.loads(pickle.dumps(group))
        add, write, stop_watch, ref = joined.add, member.process.write, tally.get.on_change(print), tally.get.remote()
        get = tally.get.options(timeout=1)
        jobs.put(1), lock.acquire(), election.campaign("me")
        (lease := jobs.take()).__enter__()
    uses = {
        "Group.join": lambda: group.join(1),
        "Group.stop": lambda: group.stop(delete=True),
        "a copy of a Group": lambda: copied.stop(delete=True),
        "Membership.agree": lambda: member.agree("name", 1),
        "Membership.leader": lambda: member.leader(),
        "registers": lambda: write(0, "lamp", 0, 1),
        "a method of Joined": add,
        "Joined.get": lambda: joined.get(),
        "Joined.status": lambda: joined.status(),
        "leaving Joined": lambda: type(joined).__exit__(joined),
        "Method": get,
        "call_async": lambda: asyncio.run(get.call_async()),
        "on_change": lambda: get.on_change(print),
        "the end of a watch": stop_watch,
        "ray.get": lambda: ray.get(ref),
        "ray.wait": lambda: ray.wait([ref]),
        "ObjectRef.future": lambda: ref.future(),
        "release": lock.release,
        "acquire": lock.acquire,
        "resign": election.resign,
        "the end of a lease": lambda: lease.__exit__(None, None, None),
        "pickling": lambda: pickle.dumps(tally),
    }
    with SimulatedCluster() if later else nullcontext():
        assert [name for name, use in uses.items() if not is_refused(use)] == []


def test_a_repr_is_the_same_after_the_block():
    with SimulatedCluster():
        tally = Tally.remote()
        things = tally, tally.join(), rayrdma.Group("group", processes=2).join(0)
        before = list(map(repr, things))
    assert list(map(repr, things)) == before
