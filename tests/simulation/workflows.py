"""The client that upgrades a ledger while its workflows wait, and the checks of rules D4 and D6."""

import time
from collections import Counter, defaultdict
from typing import NamedTuple

import rayrdma
from tests.simulation.actors import WORKFLOW_STEPS, edition_of
from tests.simulation.checks import Violation, names_a_blocker, positions, require
from tests.simulation.clients import Caller
from tests.simulation.configuration import WAITING_LEDGER

WORKFLOWS = "run_workflow", "start_workflow"
BLOCKING_TASKS = "start_blocker", "start_blocker_effect"
FINAL_UPGRADES = 2


class Step(NamedTuple):
    """What `EditedLedger._record_step` records.

    Attributes:
        body, helper: the editions of the waiting function's code, and of a method that it has just called.
        global_version, version: the version in the waiting function's globals, and that of the actor's class.
    """

    name: str
    body: int
    global_version: int
    helper: int
    version: int


class Deployer(Caller):
    """Starts tasks, and soon upgrades the ledger, so that few upgrades find nothing waiting."""

    def work(self):
        while not self.run.stopping:
            self.step()
        # An upgrade takes so long that faults may have defeated all earlier ones.
        for _ in range(FINAL_UPGRADES):
            self.step()

    def step(self):
        self.call("start_nap", WAITING_LEDGER, "start_nap", self.random.choice([0.3, 1.0, 3.0]))
        self._start("start_workflow")
        time.sleep(self.moment())
        self.upgrade(WAITING_LEDGER)
        if self.configuration.has_blockers and self.random.random() < 0.5:
            self._start(self.random.choice(BLOCKING_TASKS))
        if not self.run.stopping:
            self.think()

    def _start(self, kind):
        method = getattr(self.handle(WAITING_LEDGER), kind)
        with self.operation(kind, WAITING_LEDGER) as start:
            start.value = "task"
            start.heads[WAITING_LEDGER] = method(start.id, start.value, 0.3)


def _entries(history, kind):
    return [entry[1:] for entry in history.ledgers.get(WAITING_LEDGER, []) if entry[0] == kind]


def _steps_by_call(history):
    steps = defaultdict(list)
    for call, *details in _entries(history, "step"):
        steps[call].append(Step(*details))
    return steps


def check_workflows(history):
    """A workflow takes each of its steps once, and holds its lock alone."""
    steps = _steps_by_call(history)
    began = positions(history)
    for operation in history.of_kind(*WORKFLOWS, "start_nap"):
        names = [step.name for step in steps[operation.id]]
        require(len(names) == len({*names}), "a workflow repeated a step", operation, names)
        expected = WORKFLOW_STEPS if operation.kind in WORKFLOWS else ["started", "finished"]
        if began[operation.id]:
            require(names == expected, "a workflow did not take all its steps", operation, names)
    holders = set()
    for call, name, *_ in _entries(history, "step"):
        if name == "locked":
            require(not holders, "two workflows held a lock", history.operations[call], holders)
            holders.add(call)
        else:
            holders.discard(call)


def check_versions(history):
    """D4: a function finishes with its own code unless an upgrade runs it again. All that it calls or reads is new."""
    for entry in _entries(history, "outdated"):
        raise Violation("an endless task kept its old code", entry)
    for call, steps in _steps_by_call(history).items():
        evidence = history.operations[call], *steps
        for step in steps:
            require(step.helper == edition_of(step.version), "a workflow called an old helper", *evidence)
            require(step.global_version == step.version, "a workflow read an old global", *evidence)
            allowed = _allowed_bodies(history, history.operations[call], steps[0].version, step.version)
            require(step.body in allowed, "a workflow continued in the wrong code", *evidence)


def _allowed_bodies(history, operation, first_version, version):
    """Return the editions that a function may have under ``version``, if it has started under ``first_version``."""
    if operation.kind in WORKFLOWS:  # it has made progress, so only its frames can continue it
        return {edition_of(first_version)}
    upgrades = [each.value for each in _upgrades(history) if not isinstance(each.error, rayrdma.UsageError)]
    passed = [upgrade for upgrade in upgrades if first_version < upgrade.wanted <= version]
    if not any(upgrade.lets_finish for upgrade in passed):
        return {edition_of(version)}
    return {edition_of(first_version), *(edition_of(each.wanted) for each in passed if not each.lets_finish)}


def _upgrades(history):
    return [each for each in history.of_kind("upgrade") if each.actors == (WAITING_LEDGER,) and each.value]


def check_refused_upgrades(history):
    """D4: only a blocker, or an edit without ``let_finish``, lets a waiting coroutine prevent an upgrade."""
    for operation in _upgrades(history):
        upgrade = operation.value
        error = str(operation.error)
        if not (isinstance(operation.error, rayrdma.UsageError) and "nothing was upgraded" in error):
            continue
        has_old_timer = upgrade.is_edit and "fire" in error
        needs_consent = upgrade.is_edit and history.configuration.has_workflows and not upgrade.lets_finish
        # Until the repair, the snapshot's tail has a call that each dry run replays differently.
        has_diverged = "converted the state differently" in error and "undeclared" in history.configuration.sources
        is_founded = has_old_timer or needs_consent or has_diverged or names_a_blocker(error)
        require(is_founded, "an upgrade was refused without a cause", operation, upgrade)


def check_evictions(history):
    """D6: a task that has reached outside never starts again. If it is evicted, the status counts a failure."""
    starts = Counter(call for call, *_ in _entries(history, "call"))
    cancelled = {call for call, *_ in _entries(history, "gave up")}
    tasks = history.of_kind(*BLOCKING_TASKS)
    for operation in tasks:
        require(starts[operation.id] <= 1, "a task that had reached outside started again", operation)
    evicted = [operation for operation in tasks if operation.id in cancelled]
    require(len(evicted) <= history.failed_tasks[WAITING_LEDGER], "an evicted task was not reported", *evicted)


WORKFLOW_CHECKS = check_evictions, check_versions, check_workflows, check_refused_upgrades
