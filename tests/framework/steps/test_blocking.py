"""Rules S2 and S3: blocking steps and their inputs."""

import asyncio
import gc
import hashlib
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import ray

import rayrdma
from rayrdma import UsageError
from rayrdma.framework.core.consensus.entries import StepInput
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.coroutines import machine_commands
from rayrdma.framework.core.coroutines.tail import MAX_TAIL_BYTES, Tail
from rayrdma.framework.core.executor.executor import Executor
from rayrdma.framework.core.state_machine import step_inputs
from rayrdma.framework.core.state_machine.context import current_context
from rayrdma.transports.blobs.bundle import Bundle
from tests.framework.outside.callees import Async, Plain, create, double
from tests.framework.steps.samples import do, note

pytestmark = pytest.mark.world


@pytest.fixture
def outcomes(monkeypatch):
    """The logged outcomes of the commands that have called steps."""
    found = []
    real = Executor._with_inputs

    def record(*args):
        found.append(real(*args))
        return found[-1]

    monkeypatch.setattr(Executor, "_with_inputs", record)
    return found


def adds(self, label, fails=False):
    self.kept.append(note(label))
    if fails:
        raise KeyError(label)


def is_replay():
    return current_context().execution.is_replay


@pytest.mark.slow
def test_a_failover_repeats_only_the_command_in_flight(cluster, runs):
    actor = create(Plain)
    leader = cluster._world.kernel.processes[actor.status().leader.pid]
    calls = [actor.run.remote(lambda self, number: note(number, 1), number) for number in range(8)]
    while len(runs) < 6:
        cluster.advance(0.1)
    cluster._world.kernel.kill(leader)
    ray.get(calls)
    assert runs == [0, 1, 2, 3, 4, 5, 5, 6, 7]


@pytest.mark.slow
@pytest.mark.parametrize("limit", [1 << 20, 600])
def test_a_rollback_replays_each_message_with_its_own_inputs(cluster, runs, limit, monkeypatch):
    monkeypatch.setattr(step_inputs, "MAX_INPUT_BYTES", limit)
    actor = create(Plain, [], name="it", atomic=True)
    actor.run(lambda self: [rayrdma.send(self.run, adds, number, number % 3 == 0) for number in range(1, 31)])
    cluster.advance(5)
    assert not actor.status().nondeterministic
    cluster.restart()
    assert (actor.get(), runs) == ([number for number in range(31) if number % 3], [*range(1, 31)])


DEPARTURES = {
    "passes the step note other arguments": lambda self: note(is_replay()) and None,
    "omits the step note": lambda self: (is_replay() or note(1)) and None,
    "calls the step note where it did not": lambda self: note(1) if is_replay() else None,
    "calls the step do where it did not": lambda self: (do if is_replay() else note)(int) and None,
}


@pytest.mark.sampled
@pytest.mark.parametrize("difference", DEPARTURES)
@pytest.mark.parametrize("earlier_calls", [0, 4], ids=["in a trial", "on a follower"])
def test_a_replay_that_departs_from_its_inputs_has_diverged(cluster, runs, difference, earlier_calls):
    actor = create(Plain)
    for _ in range(earlier_calls):
        actor.run(bool)
    actor.run(DEPARTURES[difference])
    cluster.advance(2)
    assert [*actor.status().nondeterministic] == ["Plain.run"]
    assert len(runs) <= 1


def test_a_large_input_is_a_blob(cluster, outcomes):
    actor = create(Plain, name="it")
    actor.keep(lambda self: do(os.urandom, 2 << 20))
    kept = actor.get()
    ((entry,),) = outcomes[0].inputs.values()
    assert type(entry.answer) is Bundle
    cluster.restart()
    assert actor.get() == kept


@pytest.mark.sampled
@pytest.mark.parametrize("cls", [Plain, Async])
def test_only_a_command_with_too_many_inputs_logs_its_state(cluster, runs, outcomes, cls, monkeypatch):
    monkeypatch.setattr(step_inputs, "MAX_INPUT_BYTES", 10_000)
    actor = create(cls, [], name="it")
    for count in 100, 2:
        actor.run(lambda self, count: self.kept.extend(map(note, range(count))), count)
    assert [(bool(each.new_state), bool(each.inputs)) for each in outcomes] == [(True, False), (False, True)]
    cluster.restart()
    assert (actor.get(), len(runs)) == ([*range(1, 103)], 102)


def test_inputs_fill_a_tail():
    tail = Tail()
    tail.append(("get", b"", Moment(1, 0, inputs={"0": [StepInput("download", 0, bytes(MAX_TAIL_BYTES))]})), 0)
    assert tail.is_at_limit


@pytest.mark.slow
@pytest.mark.parametrize("uses_frames", [False, True])
def test_a_coroutine_keeps_a_steps_result_across_a_restore(cluster, runs, uses_frames):
    async def waits(self):
        while True:  # a second run from the first line must not spin here
            try:
                number = note("once")
                break
            except Exception:
                continue
        await asyncio.sleep(600)
        self.kept = number, dict(asyncio.current_task().began.inputs)

    actor = create(Async, name="it")
    actor.wait.remote(waits)
    cluster.advance(1)
    if uses_frames:
        actor.run(lambda self: bool(os.listdir("/")))
    cluster.restart()
    cluster.restart()
    cluster.advance(700)
    assert (actor.get(), runs) == ((1, {}), ["once"])


def test_a_step_that_kills_the_leader_fails_its_call(cluster):
    actor = create(Plain, 1)
    with pytest.raises(UsageError, match="was aborted and changed nothing"):
        actor.keep(lambda self: do(lambda: os._exit(1)))
    assert actor.get() == 1


class Migrating(Plain):
    @classmethod
    def migrate(cls, old):
        return cls(note("migrate"))


def test_an_upgrade_runs_no_step(cluster, runs):
    with pytest.raises(UsageError, match="cannot run in an upgrade or a restore; call it from a method"):
        create(Plain).upgrade(Migrating)
    assert not runs


def test_a_copy_that_is_discarded_runs_no_step_in_its_cleanup(cluster, runs):
    async def holds(self):
        note("open")
        try:
            await asyncio.sleep(50)
        finally:
            note("close")

    create(Async).wait(holds)
    assert runs == ["open", "close"]


@pytest.mark.sampled
@pytest.mark.parametrize(
    "block", [lambda: note("slow", 20), lambda: ray.get(double.remote(1, 20))], ids=["step", "get"]
)
def test_a_sleep_counts_from_the_end_of_a_blocking_wait(cluster, runs, block):
    async def backs_off(self):
        began = time.time()
        block()
        await asyncio.sleep(10)
        return time.time() - began

    assert create(Async).wait(backs_off) == pytest.approx(30, abs=1)


def test_a_methods_thread_cannot_call_a_step(cluster, runs):
    def fans_out(self):
        with ThreadPoolExecutor(1) as threads:
            return [*threads.map(note, "ab")]

    with pytest.raises(UsageError, match=r"await note\.remote"):
        create(Plain).run(fans_out)
    assert not runs


def test_a_read_that_keeps_a_steps_result_is_refused(cluster, runs):
    with pytest.raises(UsageError, match="is read-only but changes"):
        create(Plain).look(lambda self: setattr(self, "kept", note("read")))
    assert runs == ["read"]


def test_a_message_with_too_many_inputs_is_not_retried_beside_a_blocker(cluster, runs, monkeypatch):
    async def blocks(self):
        hashed = hashlib.md5()
        await asyncio.sleep(100)
        return hashed.digest()

    monkeypatch.setattr(step_inputs, "MAX_INPUT_BYTES", 1000)
    actor = create(Async)
    waiting = actor.wait.remote(blocks)
    actor.run(lambda self: rayrdma.send(self.run, lambda self: [*map(note, range(10))]))
    assert ray.get(waiting)
    assert runs == [*range(10)]
    assert "too large to log" in str(actor.status())


@pytest.mark.parametrize(("is_hidden", "report"), [(False, "note"), (True, "contextlib.closing")])
def test_the_garbage_collector_runs_no_step_for_a_discarded_copy(is_hidden, report, cluster, runs, monkeypatch):
    def rows():
        try:
            yield 1
        finally:
            note("close")

    async def reads(self):
        cycle = [rows(), *range(1000)]
        cycle.append(cycle)
        while next(cycle[0], None):
            await asyncio.sleep(5)

    ignored = []
    if is_hidden:  # as in a compiled object that does not report its references
        monkeypatch.setattr(machine_commands, "with_finalizers", lambda *_: ())
    monkeypatch.setattr(sys, "unraisablehook", lambda event: ignored.append(str(event.exc_value)))
    create(Async).wait(reads)
    gc.collect()
    assert runs == ["close"]
    assert report in ignored[0]
