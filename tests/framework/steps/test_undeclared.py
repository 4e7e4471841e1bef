"""I/O outside a step is replicated by state. The leader pickles that once, and the warning names steps."""

import asyncio
import dataclasses
import enum
import os

import pytest

from rayrdma import UsageError
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.executor.stand_alone import StandAloneExecutor
from rayrdma.framework.core.serde import instance, state
from rayrdma.framework.core.serde.calls import error_in, pack
from tests.framework.outside.callees import Async, Plain, create

pytestmark = pytest.mark.world


@dataclasses.dataclass
class Job:
    name: str


class Fragile:
    def __init__(self, divisor):
        self.divisor = divisor

    def __setstate__(self, attributes):
        self.divisor = attributes["divisor"] ** -1


def lists(self, jobs=()):
    self.kept += jobs
    return bool(os.listdir("/"))


async def workflow(self):
    job = self.kept.pop()
    await asyncio.sleep(3600)
    return job


@pytest.mark.sampled
@pytest.mark.parametrize(("cls", "workflows"), [(Plain, 0), (Async, 0), (Async, 3)])
def test_a_call_with_undeclared_io_takes_one_pickle(cluster, cls, workflows, monkeypatch, caplog):
    actor = create(cls, [Job(str(number)) for number in range(10)])
    for _ in range(workflows):
        actor.wait.remote(workflow)
    for _ in range(3):
        actor.run(lists)
    assert "move that work into a function with @rayrdma.step" in caplog.text
    work = []
    execute, write = StandAloneExecutor.execute_first, state._write

    def counting(*args):
        with monkeypatch.context() as patch:
            patch.setattr(state, "_write", lambda *args: work.append("pickle") or write(*args))
            patch.setattr(instance, "load_state", lambda *args, **kwargs: work.append("load"))
            return execute(*args)

    monkeypatch.setattr(StandAloneExecutor, "execute_first", counting)
    actor.run(lists, [Job("new")])
    assert work == ["pickle"]


@pytest.mark.parametrize("cls", [Plain, Async])
def test_a_state_that_does_not_load_is_refused_although_its_classes_have_loaded_before(cluster, cls):
    actor = create(cls, [])
    for _ in range(3):
        actor.run(lambda self: lists(self, [Fragile(1.0)]))
    with pytest.raises(UsageError, match=r"kept\[3\] cannot be copied"):
        actor.run(lambda self: lists(self, [Fragile(0)]))
    cluster.kill_leader(actor)
    assert len(actor.get()) == 3


async def connects(self):
    await asyncio.get_running_loop().sock_recv(None, 1)


@pytest.mark.parametrize(("key_bytes", "remedy"), [(32, "or do that work in the caller"), (33, "with @rayrdma.step")])
def test_a_refusal_names_steps_unless_a_release_has_logged_the_command(key_bytes, remedy):
    result = CoroutineMachine(Async()).call("wait", pack((connects,)), Moment(1, 0, key=bytes(key_bytes)))
    assert remedy in error_in(result)


class Mode(enum.Enum):
    PLAIN = 1
    UNEQUAL_TO_ITS_COPY = Fragile(1.0)


def test_an_enum_member_is_copied_by_name_even_if_its_value_has_no_equal_copy(cluster):
    actor = create(Async, [Mode.PLAIN])
    for _ in range(3):
        actor.run(lists)
    actor.run(lambda self: lists(self, [Mode.UNEQUAL_TO_ITS_COPY]))
    cluster.kill_leader(actor)
    assert actor.run(lambda self: [each.name for each in self.kept]) == ["PLAIN", "UNEQUAL_TO_ITS_COPY"]


def test_the_single_pickle_refuses_what_a_snapshot_could_not_hold(cluster):
    actor = create(Async, [Mode.PLAIN, 1, 2])
    actor.wait.remote(workflow)
    for _ in range(3):
        actor.run(lists)
    with pytest.raises(UsageError, match="cannot be copied"):
        actor.run(lambda self: lists(self, [(each for each in "ab")]))
