"""The client that makes ledgers call tasks and actors, and the checks of rules O1 to O4."""

import logging
import math
from collections import defaultdict
from typing import NamedTuple

import ray

from rayrdma.framework.core.state_machine.context import next_message_name
from tests.simulation import patching
from tests.simulation.actors import STARTS_LOGGER, TASKS, Server
from tests.simulation.checks import LEADER_LOSSES, Violation, positions, require, surviving_heads
from tests.simulation.clients import Client
from tests.simulation.history import STORAGE_FAILURES
from tests.simulation.workflows import BLOCKING_TASKS, WORKFLOWS

NOT_WAITING = "call_out", "start_blocker"
"""The methods that ignore the outcome of their call."""
KINDS = *NOT_WAITING, "call_and_block", "call_and_await", *WORKFLOWS
SERVER = "server"
ACT_ON = "call_launcher.CallLauncher._act_on"
LOST_PROCESS_ERRORS = "WorkerCrashedError", "ActorUnavailableError", "ActorDiedError"
DISTURBANCES = *LEADER_LOSSES, *STORAGE_FAILURES, "add_nodes"


class Start(NamedTuple):
    """One execution of a call that a ledger has made."""

    call: int
    senders_head: tuple
    result: int


def record_starts(world, history):
    """Add each execution of a task or of a `Server` to the history, until the world ends."""
    filters = [lambda record: history.starts.append(Start(*record.args))]
    world.linker.patch(logging.getLogger(STARTS_LOGGER), "filters", filters)


def record_early_starts(world, history):
    """Add each call that starts too early to the history. A callee would notice only if a fault followed at once."""
    act_on = patching.current(ACT_ON)

    def check_and_act(launcher, due, **options):
        incarnation = launcher._supervisor.incarnation
        applied = incarnation.replica.state.applied
        if due.is_own_release:
            running_command = next_message_name(incarnation.machine).rpartition("-")[0] if due.slot > applied else ""
            if not due.name.startswith(running_command):  # a method that blocks may start its own calls
                history.early_starts.append(("committed", due))
            if incarnation.journaler is not None and incarnation.journaler._stored_slot < min(due.slot, applied):
                history.early_starts.append(("stored", due))
        return act_on(launcher, due, **options)

    patching.replace(world, ACT_ON, check_and_act)


class Delegator(Client):
    """Each operation's kind is the name of its method, and its value names the target."""

    def work(self):
        self._server = Server.options(max_restarts=-1).remote()
        super().work()

    def step(self):
        name, pool = self.random.choice(self.configuration.ledgers)
        kinds = ["call_out"] + ["call_and_block"] * 2 * (not pool)
        if self.configuration.waits(name):
            kinds += ["call_and_await"] * 3
            kinds += WORKFLOWS * 3 * self.configuration.has_workflows
            kinds += BLOCKING_TASKS * self.configuration.has_blockers
        burst = ["call_out"] * self.random.choice([0, 2, 4])  # calls that arrive together share a batch
        self._call(name, burst + self.random.choices(kinds, k=self.random.choice([1, 3])))

    def _call(self, name, kinds):
        """Submit all these calls, and then collect them."""
        kind, *later_kinds = kinds
        targets = {task: task for task in TASKS} | {SERVER: self._server}
        if kind != "call_and_block":
            other, _ = self.random.choice(self.configuration.ledgers)
            targets[other] = self.handle(other)
        method = getattr(self.handle(name), kind)
        seconds = self.random.choice([0.0, 0.02] if kind == "call_and_block" else [0.0, 0.02, 0.3])
        with self.operation(kind, name) as call:
            call.value = self.random.choice([*targets, SERVER])
            reference = method.remote(call.id, targets[call.value], seconds)
            call.is_remote = True
            if later_kinds:
                self._call(name, later_kinds)
            call.heads[name] = ray.get(reference)


def check_outside_calls(history):
    """A ledger's calls start only once committed, in order, as often as their targets allow, and are settled."""
    for step, due in history.early_starts:
        raise Violation(f"a call started before its command was {step}", due)
    starts = [*history.starts]
    settled = defaultdict(list)
    for entries in history.ledgers.values():
        for position, (kind, call, *details) in enumerate(entries, 1):
            if kind == "served":
                starts.append(Start(call, details[0], position))
            elif kind == "settled":
                settled[call] += details
    survivors = surviving_heads(history)
    committed = defaultdict(list)
    latest = {}
    for start in starts:
        operation = history.operations[start.call]
        (sender,) = operation.actors
        if start.senders_head not in survivors[sender]:
            may_repeat = operation.kind == "call_and_block" and _is_disturbed(history)
            require(may_repeat, "a call started although its command was lost", operation)
            continue
        committed[start.call].append(start.result)
        if operation.value not in TASKS and history.outcomes.get(start.call) == start.result:
            route = sender, operation.value, operation.client if operation.value == SERVER else ""
            require(latest.get(route, ()) <= start.senders_head, "a ledger's call overtook another", operation)
            latest[route] = start.senders_head
    made = positions(history)
    for operation in history.of_kind(*KINDS):
        if made[operation.id]:
            _check_call(history, operation, committed[operation.id], settled[operation.id])


def _check_call(history, operation, results, seen):
    """Check a call, given the results of its executions and the outcomes that its method has seen."""
    outcome = history.outcomes[operation.id]
    max_repeats = _max_repeats(history) if operation.value == "task" else 0
    require(len(results) <= 1 + max_repeats, "a ledger's call executed twice", operation)
    may_fail = operation.value in (*TASKS, SERVER) and _is_disturbed(history)
    is_right = outcome in results or (may_fail and outcome in LOST_PROCESS_ERRORS)
    require(is_right, "a reference has the wrong outcome", operation, outcome, results)
    expected = [] if operation.kind in NOT_WAITING else [outcome]
    require(seen == expected, "a method did not finish what it had started", operation, seen, outcome)


def _max_repeats(history):
    """Return how often a task may be submitted again. On one node, each kill causes at most one failover (D1)."""
    faults = history.faults_during(DISTURBANCES, 0.0, math.inf)
    has_only_kills = all(fault.kind in ("kill", "kill_client", "power_loss") for fault in faults)
    if not faults or (has_only_kills and history.configuration.is_single_node):
        return len(faults)
    return math.inf


def _is_disturbed(history):
    return bool(history.faults_during(DISTURBANCES, 0.0, math.inf))
