"""Scenarios for the rules E1 to E9 of `rayrdma.framework.core.executor.executor`, and the mutants that they catch."""

import ast
import asyncio
import contextlib
import importlib
import inspect
import operator
import os
import secrets
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import CodeType

import pytest
import ray
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.framework.core.consensus import leader as consensus_leader
from rayrdma.framework.core.consensus.entries import Command, Open
from rayrdma.framework.core.consensus.serving import ClientRequest, ReadCall
from rayrdma.framework.core.consensus.sessions import Sessions
from rayrdma.framework.core.executor.follower import LOST_RESULT
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS
from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.testing import SimulatedCluster
from rayrdma.transports.local_socket import LocalSocketClient
from tests.framework.core.state_machine import test_divergence
from tests.framework.determinism import machines
from tests.framework.replica import test_costly_checks
from tests.framework.watch import test_bad_input, test_kinds_of_call
from tests.mutation import rejecting_missing_names
from tests.simulation.actors import SOURCES
from tests.simulation.generated import FAILURES, LARGE_PADDING_BYTES, Method, Program, check, past_its_trials
from tests.simulation.mutants.mutant import ROOT, Mutant
from tests.simulation.test_second_replay import (
    failover_during_move,
    joined_read,
    read_from_follower,
    replay_in_rollback,
    snapshot_before_verdict,
    snapshot_of_follower,
    snapshot_of_only_follower,
    stored_by_follower,
    unpicklable_state,
    wait_for_verdict,
)

PATCHES = read_patches(Path(__file__).with_name("execution_rules.diff"))
pytestmark = pytest.mark.world


class Notes:
    def __init__(self):
        self.items = []

    def add(self, item):
        self.items.append(item)
        return item

    def add_token(self):
        return self.add((secrets.token_hex(), time.time()))

    def add_pid(self, draws=True):
        return self.add(SOURCES["undeclared"]() if draws else 0)

    def add_pid_quietly(self, draws=True):
        self.add_pid(draws)

    def raise_pid(self):
        raise KeyError(self.add_pid())

    def crash(self):
        os._exit(1)

    @rayrdma.read
    def get(self):
        return self.items


class Inbox(Notes):
    def __init__(self):
        super().__init__()
        self.queue = asyncio.Queue()

    def put(self, item):
        self.queue.put_nowait(item)

    async def take(self):
        return await self.queue.get()


def create(name="notes", cls=Notes, **options):
    return rayrdma.replicated(**options)(cls).options(name=name).remote()


def outcome(call, *args):
    try:
        return call(*args)
    except (rayrdma.RayrdmaError, GetTimeoutError) as error:
        return error


def leader_of(cluster):
    return next((process, replica) for process, replica in cluster._replicas if replica.is_leader)


def fatal_call(_):
    with SimulatedCluster():
        notes = create()
        assert "Notes.crash was aborted" in str(outcome(notes.crash.options(timeout=8)))
        assert notes.add(1) == 1


def deposed_leader(_):
    """A leader is cut off with a call that it has executed. Nothing may ever show that call."""
    with SimulatedCluster(nodes=3) as cluster:
        world, seen, take = cluster._world, [], Sessions.snapshot
        kernel, notes = world.kernel, create()
        world.linker.patch(Sessions, "snapshot", lambda each: seen.append(data := take(each)) or data)
        notes.add("first")
        cluster.advance(1)
        process, leader = leader_of(cluster)
        state, cut_at = leader.incarnation.replica.state, kernel.now + 0.2

        def inside():
            (handle := rayrdma.get_actor("notes")).add("second")
            time.sleep(cut_at - kernel.now)
            world.network.partition([process.node])
            outcome(handle.add.options(timeout=0.01), "uncommitted")
            seen.append(outcome(handle.get.options(timeout=0.05, stale=True)))

        def outside():
            handle = rayrdma.get_actor("notes")
            time.sleep(cut_at + 0.3 - kernel.now)
            handle.add("third")

        def snapshot():
            with leader.lock:
                state._batches.clear()  # as after installing a snapshot, so that the next one cannot be incremental
                state.take_snapshot()
            with contextlib.suppress(rayrdma.EnvironmentProblem):
                leader._snapshot_for_storage()

        client = world.start_client(process.node, "inside", inside)
        world.start_client(next(node for node in kernel.nodes if node is not process.node), "outside", outside)
        cluster.advance(0.3)
        if state.uncommitted is None:
            pytest.fail("the leader has no uncommitted batch")
        kernel.kill(client)
        kernel.spawn(process, snapshot, "snapshot")
        cluster.advance(1.5)
        world.network.heal()
        for _ in range(100):
            cluster.advance(0.01)
            running = [each.incarnation for _, each in cluster._replicas if each.incarnation.running]
            seen += [[*each.machine.value.items] for each in running if each.replica.state.is_readable]
        assert not any("uncommitted" in str(each) for each in seen)
        assert notes.get() == ["first", "second", "third"]


def deposed_reader(_):
    """A read waits in the socket of a paused leader, while its successor acknowledges a write."""
    with SimulatedCluster() as cluster:
        # Otherwise the leader's routine check would find its successor before the read does.
        cluster._world.linker.patch(consensus_leader, "TERM_POLL_DELAY_MS", 60_000.0)
        notes = create()
        cluster.advance(1)
        notes.add("first")
        process, leader = leader_of(cluster)
        client = LocalSocketClient(leader.log_dir.membership.socket_path(leader.incarnation.process.id))
        cluster.advance(2)
        cluster._world.kernel.pause(process)
        notes._info.callers.close()  # or the write would wait in that socket too, and its rejection would come first
        notes.add("second")
        client.send(ClientRequest(1, ReadCall("get", NO_ARGUMENTS)))
        cluster._world.kernel.resume(process)
        reply = client.receive(5)
        client.close()
        assert b"second" in reply or b"first" not in reply


def values_from_the_log(_):
    with SimulatedCluster() as cluster:
        notes, other = create(), create("other")
        first, second = notes.add_token(), other.add_token()
        cluster.advance(2)
        assert notes.status().nondeterministic == {}
        assert first[0] != second[0]


def retry_of_an_unverified_call(_):
    """The leader is lost between committing a call and repairing the followers. The retry must not acknowledge it."""
    with SimulatedCluster() as cluster:
        notes = create(verify=True)
        for _ in range(3):
            notes.add_pid_quietly(False)
            cluster.advance(1)
        process, leader = leader_of(cluster)

        def kill():
            while not leader.incarnation.executor.unverified or leader.incarnation.replica.state.uncommitted:
                time.sleep(1e-5)
            cluster._world.kernel.kill(process)

        result, _ = cluster.run(partial(outcome, notes.add_pid_quietly), kill)
        assert isinstance(result, rayrdma.EnvironmentProblem)


def cached_result(_):
    """A follower that has diverged must not keep the leader's result for a retry, because its state may be accepted."""
    with SimulatedCluster() as cluster:
        notes = create()
        notes.add_pid()
        cluster.advance(3)
        followers = [each.incarnation.executor for _, each in cluster._replicas if not each.is_leader]
        cached = [[*session.answers.values()] for each in followers for session in each._open.values()]
        assert cached == [[LOST_RESULT]] * 2


def cached_exception(_):
    """A follower that has diverged must not keep its own exception for a retry, because the leader's differs."""
    with SimulatedCluster() as cluster:
        notes = create()
        with pytest.raises(KeyError):
            notes.raise_pid()
        cluster.advance(3)
        followers = [each.incarnation.executor for _, each in cluster._replicas if not each.is_leader]
        cached = [[*session.answers.values()] for each in followers for session in each._open.values()]
        assert cached == [[LOST_RESULT]] * 2


def send_together(cluster, commands):
    """Send commands to the leader, so that it executes all of them before a follower can report a difference."""
    _, leader = leader_of(cluster)
    connection = LocalSocketClient(leader.log_dir.membership.socket_path(leader.incarnation.replica_id.process))
    for command in commands:
        connection.send(ClientRequest(command.number, command))
    cluster.advance(0.01)
    connection.close()


def cached_read(_):
    """A follower that has diverged must not keep its own result of a read that went through the log."""
    with SimulatedCluster() as cluster:
        notes = create()
        with notes._info.callers.borrow() as client:
            session = client.ask(Open("nonce")).session
        commands = [Command(session, number, 1, name, NO_ARGUMENTS) for number, name in ((1, "add_pid"), (2, "get"))]
        send_together(cluster, commands)
        cluster.advance(3)
        cached = {each.is_leader: each.incarnation.executor._open[session].answers[2] for _, each in cluster._replicas}
        assert cached[True] != cached[False] == LOST_RESULT


def cached_ticket(_):
    """A follower that has diverged keeps a suspended call's ticket for a retry, if the leader issued the same one."""
    for verify, is_same in (False, True), (True, True), (False, False), (True, False):
        with SimulatedCluster() as cluster:
            inbox = create(cls=Inbox, verify=verify)
            for _ in range(3):
                inbox.add_pid(False)
                cluster.advance(1)
            leader = leader_of(cluster)[1].incarnation.executor
            followers = [each.incarnation.executor for _, each in cluster._replicas if not each.is_leader]
            for follower in () if is_same else followers:
                follower.machine.scheduler.table.last_ticket += 1
            with inbox._info.callers.borrow() as client:
                session = client.ask(Open("nonce")).session
            calls = enumerate(("add_pid", "take"), 1)
            send_together(cluster, [Command(session, n, 1, name, NO_ARGUMENTS) for n, name in calls])
            cluster.advance(3)
            expected = leader._open[session].answers[2] if is_same else LOST_RESULT
            assert [each._open[session].answers for each in followers] == [{1: LOST_RESULT, 2: expected}] * 2


def suspended_call(_):
    """A divergence fails the caller of a suspended call. The call must not stay behind and take the next item."""
    with SimulatedCluster() as cluster:
        inbox = create(cls=Inbox, replicas=1)
        taken = inbox.take.remote()
        cluster.advance(1)
        rayrdma.accept_state(inbox)  # without a divergence, this cancels nothing
        assert inbox.status().tasks.calls == {"take": 1}
        inbox.add_pid()
        cluster.kill_leader(inbox)
        with pytest.raises(rayrdma.StateDiverged, match="the call has started"):
            ray.get(taken)
        rayrdma.accept_state(inbox)
        inbox.put("item")
        assert outcome(inbox.take.options(timeout=1)) == "item"


def withheld_call(_):
    """A restored pool serves its other actors, so `rayrdma accept-replay` cannot be used while it runs."""
    with SimulatedCluster() as cluster:
        notes, other = create(pool="pool"), create("other", pool="pool")
        acknowledged = notes.add_pid()
        cluster.restart()
        assert ("'notes' was not restored" in str(outcome(notes.get)), other.add(1)) == (True, 1)
        rayrdma.accept_state(notes)
        assert outcome(notes.add, 1) == 1
        items = notes.get()
        cluster.kill_leader(notes)
        cluster.restart()
        assert notes.get() == items != [acknowledged, 1]


def released_entry(_):
    with SimulatedCluster():
        assert machines.run(lambda: time.time(), machines.moment(key=b"")) == pytest.approx(time.time(), abs=1)


def follower_trial(_):
    with SimulatedCluster(storage=False) as cluster:
        table = test_costly_checks.filled(cluster, {}, has_set=True)
        table.take()
        cluster.advance(3)
        assert [*table.status().nondeterministic] == ["Table.take"]


def outside_change(_):
    with SimulatedCluster(storage=False) as cluster:
        table = test_costly_checks.filled(cluster, {})
        shared = test_costly_checks.Table.shared
        with suppress(rayrdma.UsageError):
            assert not table.share(), "the call was acknowledged"
        assert test_costly_checks.Table.shared == shared


def with_file(test, *args, opened=lambda file: file):
    """Turn a test of the hook, whose last argument is a file for its effects, into a scenario."""

    def scenario(directory):
        with (directory / "effects").open("wb") as file:
            try:
                test(*args, opened(file))
            except (pytest.fail.Exception, rayrdma.CallCancelled) as error:  # the test expects that call to succeed
                raise AssertionError(error) from None

    return scenario


digests_each_write = test_divergence.test_each_write_to_a_tiny_state_has_a_digest_and_none_to_one_that_has_outgrown_that
too_large = partial(with_file, test_kinds_of_call.test_a_step_that_is_rolled_back_for_its_size_repeats_no_effect)
refused = partial(
    with_file,
    test_bad_input.test_an_unknown_call_that_is_refused_without_a_savepoint_runs_once,
    opened=operator.methodcaller("fileno"),
)


def program(*steps, is_loud=False, seeds=1, **options):
    def scenario(directory):
        for seed in range(seeds):
            assert (check(Program(steps, **options), directory, seed) is not None) == is_loud

    return scenario


PID, QUIET_PID, LARGE = Method("pid", "both"), Method("pid", "state"), {"padding": LARGE_PADDING_BYTES}
RARE_TIME, RARE_COUNT = past_its_trials(Method("perf_counter", "both")), past_its_trials(Method("global", "state"))
RARE_RESULT = past_its_trials(Method("perf_counter", "result"))
SCENARIOS = {
    each.__name__: each
    for each in (
        fatal_call,
        deposed_leader,
        deposed_reader,
        values_from_the_log,
        retry_of_an_unverified_call,
        cached_result,
        cached_exception,
        cached_read,
        cached_ticket,
        suspended_call,
        withheld_call,
        released_entry,
        follower_trial,
        outside_change,
        read_from_follower,
        snapshot_before_verdict,
        stored_by_follower,
        wait_for_verdict,
        failover_during_move,
        joined_read,
        snapshot_of_follower,
        snapshot_of_only_follower,
        unpicklable_state,
        replay_in_rollback,
    )
} | {
    "tiny_state": lambda _: digests_each_write(),
    "no_room": too_large("after_timer"),
    "no_room_after_task": too_large("after_task"),
    "beside_a_blocker": with_file(test_kinds_of_call.test_a_first_effect_beside_a_blocker_happens_once),
    "copy_of_a_call": with_file(
        test_kinds_of_call.test_a_copy_of_a_waiting_call_neither_repeats_its_effect_nor_loses_the_call
    ),
    "later_timer": with_file(
        test_kinds_of_call.test_a_refused_timer_repeats_no_effect_and_ends_no_other_call, "write both", 0
    ),
    "refusal_before_restart": refused("share", "the global seen", None),
    "flagged_and_unpicklable": refused("spoil", "cannot be copied", None),
    "repair": program((PID, True), "settle", "kill"),
    "audit": program(*past_its_trials(QUIET_PID), "read", "settle", "kill", **LARGE),
    "second_replay": program("settle", *past_its_trials(QUIET_PID), "read", "kill", is_loud=True, **LARGE),
    "second_restore": program("settle", *past_its_trials(QUIET_PID), "read", "restore", is_loud=True, **LARGE),
    "withheld_digest": program(*past_its_trials(QUIET_PID), "read", "restore", host="pooled", is_loud=True, **LARGE),
    "only_replica": program(*past_its_trials(Method("hash", "state")), "kill", replicas=1, is_loud=True, **LARGE),
    "only_process": program("settle", *past_its_trials(QUIET_PID), "read", "kill", replicas=1, is_loud=True, **LARGE),
    "lost_leader": program((PID, True), "kill", replicas=1, is_loud=True),
    "verify": program((PID, False), "settle", (PID, True), "kill", verify=True),
    "audited_rollback": program(*FAILURES, *RARE_COUNT, "read", "settle", "roll_back_in_place", host="atomic", **LARGE),
    # With some seeds no follower reports in time. Each call is then replicated by state, and none is replayed.
    "verified_rollback": program(
        *FAILURES, *RARE_COUNT, "read", "roll_back_in_place", host="pooled atomic", verify=True, seeds=4
    ),
    "failed_transaction": program(*RARE_TIME, "roll_back", host="pooled", **LARGE),
    "loud_rollback": program(*FAILURES, *RARE_RESULT, "roll_back", host="atomic", is_loud=True, **LARGE),
    "loud_pooled_rollback": program(*FAILURES, *RARE_RESULT, "roll_back", host="pooled atomic", is_loud=True, **LARGE),
    "declared": program((Method("pid", "both", declared=True), True), "kill", replicas=1),
    "effect": program((Method("file", "both"), True), "restore", host="pooled"),
    "trial": program((Method("set order", "both"), True), (Method("hash", "both"), True), "kill", replicas=1),
    "flagged": program(*past_its_trials(Method("id", "both")), "kill", replicas=1, **LARGE),
    "reading": program(*past_its_trials(Method("duration", "both")), "kill", replicas=1, **LARGE),
    "finding": program((PID, True), "settle", (PID, True), "kill"),
}


def functions_in(text):
    """Return the syntax of each function and method in a module's source, by its qualified name."""
    tree = ast.parse(text)
    owners = [("", tree), *((f"{node.name}.", node) for node in tree.body if isinstance(node, ast.ClassDef))]
    members = ((prefix, node) for prefix, owner in owners for node in owner.body)
    kinds = ast.FunctionDef | ast.AsyncFunctionDef
    return {prefix + node.name: ast.dump(node) for prefix, node in members if isinstance(node, kinds)}


def install(mutant, monkeypatch):
    """Replace the code of the functions that a mutant changes. The simulation needs the real modules and classes."""
    for path, text in mutant.patched_sources().items():
        module = importlib.import_module(path.removesuffix(".py").replace("/", "."))
        codes = [compile(text, f"{path}[{mutant.name}]", "exec", dont_inherit=True)]
        for code in codes:
            codes += (each for each in code.co_consts if isinstance(each, CodeType))
        for name, _ in functions_in(text).items() - functions_in((ROOT / path).read_text("utf-8")).items():
            code = next(each for each in codes if each.co_qualname == name)
            member = operator.attrgetter(name)(module)
            monkeypatch.setattr(inspect.unwrap(getattr(member, "fget", member)), "__code__", code)


@pytest.mark.sampled
@pytest.mark.parametrize("name", SCENARIOS)
def test_the_rules_hold(name, tmp_path):
    SCENARIOS[name](tmp_path)


@pytest.mark.sampled
@pytest.mark.parametrize("patch", PATCHES, ids=lambda patch: patch.name)
def test_a_mutant_is_caught(patch, tmp_path, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    with rejecting_missing_names(), pytest.raises(AssertionError):
        SCENARIOS[patch.told_by](tmp_path)


def test_every_rule_and_scenario_has_a_mutant():
    assert {patch.name.partition(":")[0] for patch in PATCHES} == {"L11", *(f"E{number}" for number in range(1, 10))}
    assert {patch.told_by for patch in PATCHES} == {*SCENARIOS}


def test_every_mutant_applies():
    assert all(Mutant(patch.name, "", patch.edits).patched_sources() for patch in PATCHES)
