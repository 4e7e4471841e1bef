"""The record of one run: what the clients did and saw, which faults were injected, and the final state."""

import contextlib
import itertools
import math
from collections import Counter
from dataclasses import dataclass, field

import rayrdma
from tests.simulation.actors import edition_of

LOSSES = "power_loss", "take_over", "lose_node", "empty_shared_memory"
"""The faults after which a stored actor may have to be restored."""
SHORTAGES = "full_shared_memory", "low_memory"
"""The faults during which no state can grow."""
STORAGE_FAILURES = "full_disk", "failed_syncs", "full_shared_memory"
PROMPT_S = 0.1
"""The virtual time within which a healthy actor responds. The framework's timeouts and retries take longer."""

REMEDIES = "rayrdma accept-replay", "rayrdma.accept_state("
"""What a restore, or a move out of a pool, names if it has failed because of a divergence."""


def reports_divergence(error):
    """Return whether an error says that no replica, or no restore, can reproduce a call."""
    is_problem = isinstance(error, rayrdma.EnvironmentProblem)
    return isinstance(error, rayrdma.StateDiverged) or (is_problem and any(each in str(error) for each in REMEDIES))


@dataclass
class Operation:
    """One use of the public API by a client.

    Attributes:
        thread: the operations of one thread on one actor must execute in the order of their ids.
        actors: the names of the actors that the operation addresses.
        start, end: virtual time. ``end`` is infinite if the client was killed first.
        started, ended: positions in the order of all starts and ends, which also orders those at the same time.
        expected: the exceptions that the operation may raise even without a fault.
        is_remote: whether the result comes from the ObjectRef of a ``.remote()`` call.
        heads: the head of each ledger that the operation returned, by name.
        value: any other result, such as a token or an item.
    """

    id: int
    kind: str
    client: str = ""
    thread: str = ""
    actors: tuple = ()
    start: float = 0.0
    end: float = math.inf
    started: float = 0
    ended: float = math.inf
    expected: tuple = ()
    is_remote: bool = False
    heads: dict = field(default_factory=dict)
    value: object = None
    error: BaseException | None = None

    @property
    def succeeded(self):
        return self.end < math.inf and self.error is None

    def __str__(self):
        outcome = repr(self.error) if self.error else self.heads or self.value
        where = f"{self.thread}: {self.kind} {'+'.join(self.actors)}"
        return f"#{self.id} [{self.start:.4f}, {self.end:.4f}] {where} -> {outcome}"


@dataclass
class Fault:
    """An injected fault. ``clients`` are the clients that it killed, paused or cut off."""

    kind: str
    start: float
    end: float = math.inf
    target: str = ""
    clients: tuple = ()

    def __str__(self):
        return f"FAULT [{self.start:.4f}, {self.end:.4f}] {self.kind} {self.target}"


@dataclass
class Upgrade:
    """The value of an upgrade's operation: the versions before it, in its argument and after it, and its form."""

    old: int
    wanted: int
    lets_finish: bool = False
    running: int | None = None

    @property
    def is_edit(self):
        return edition_of(self.old) != edition_of(self.wanted)


@dataclass
class Watch:
    """The heads that one watch received. ``baseline`` was read after the watch had started."""

    client: str
    actor: str
    baseline: tuple | None = None
    heads: list = field(default_factory=list)


@dataclass
class History:
    """Everything that the checks need.

    Attributes:
        clock: returns the virtual time.
        ledgers: the final entries of each ledger, by name.
        versions: the final version of each ledger's class, by name.
        after_restart: the entries and the version of each ledger, after all processes have been replaced at the end.
        moved: the ledgers that have left their pool, each with the reason.
        closed_gates: the ledgers whose background loop has ended, so that their gate stays shut.
        listed_calls: the calls and tasks of the ledger with async methods at the end, among them the failed ones.
        misdeeds: each crash or spin of a workflow, and each run of a hanging step.
        rested_at: when the audit found that nothing was left of those.
        gauges: the latest value that a manager has exported, by the names of the metric and of the actor.
        exported_failures: the final value of the metric that counts the failures of the ledger with async methods.
        incomplete_reports: the last inspection of each spinning workflow that was not reported in every way.
        waits_for_head: the stack of each request to Ray's head that was made under a replica's lock.
        failed_messages: the latest failures of each ledger's timers and callbacks, as its status describes them.
        failed_tasks: how many of each ledger's background tasks have failed, according to its status.
        challenges: the terms that replicas have started while another one led.
        unrepeatable: the methods that the ledgers' statuses report as nondeterministic.
        starts: the executions of the ledgers' calls to tasks and plain actors, in order.
        early_starts: the calls that have broken rule O1 or O4, each after the step that it has not waited for.
        outcomes: what the reference of each of the ledgers' calls held at the end, by the id of its operation.
        step_runs: the runs of the ledgers' steps, in order.
        term_starts: the times at which any replica has started a term.
        remaining_items: the items that the queue held at the end.
        free_permits: how many permits could be acquired at the end; None without a semaphore.
        recoveries: how often the framework has taken each recovery path.
        latencies: the shortest duration of each kind of operation, before the first fault.
        logged: the framework's warnings and errors, each with its time and its process.
    """

    configuration: object
    clock: object = None
    operations: list = field(default_factory=list)
    faults: list = field(default_factory=list)
    watches: list = field(default_factory=list)
    ledgers: dict = field(default_factory=dict)
    versions: dict = field(default_factory=dict)
    after_restart: dict = field(default_factory=dict)
    moved: dict = field(default_factory=dict)
    listed_calls: list = field(default_factory=list)
    misdeeds: list = field(default_factory=list)
    rested_at: float = math.inf
    gauges: dict = field(default_factory=dict)
    exported_failures: int = 0
    incomplete_reports: list = field(default_factory=list)
    waits_for_head: list = field(default_factory=list)
    failed_messages: dict = field(default_factory=dict)
    failed_tasks: Counter = field(default_factory=Counter)
    challenges: list = field(default_factory=list)
    closed_gates: set = field(default_factory=set)
    unrepeatable: set = field(default_factory=set)
    starts: list = field(default_factory=list)
    early_starts: list = field(default_factory=list)
    outcomes: dict = field(default_factory=dict)
    step_runs: list = field(default_factory=list)
    term_starts: list = field(default_factory=list)
    remaining_items: list = field(default_factory=list)
    free_permits: int | None = None
    recoveries: Counter = field(default_factory=Counter)
    latencies: dict = field(default_factory=dict)
    logged: list = field(default_factory=list)
    _order: object = field(default_factory=itertools.count)

    def begin(self, kind, client, thread, actors, expected=()):
        operation = Operation(len(self.operations), kind, client, thread, tuple(actors), expected=expected)
        operation.start, operation.started = self.clock(), next(self._order)
        self.operations.append(operation)
        return operation

    @contextlib.contextmanager
    def completing(self, operation, errors=Exception):
        """End ``operation`` with the block. If the block raises one of ``errors``, record and suppress it."""
        try:
            yield operation
        except errors as error:
            operation.error = error
        operation.end, operation.ended = self.clock(), next(self._order)

    def of_kind(self, *kinds):
        return [operation for operation in self.operations if operation.kind in kinds]

    def ongoing(self, call=None):
        """Return the misdeeds that have not ended: those of one operation, or all."""
        return [each for each in self.misdeeds if each.end == math.inf and call in (None, each.call)]

    def faults_during(self, kinds, start, end):
        """Return the faults of these kinds that overlap a period."""
        return [fault for fault in self.faults if fault.kind in kinds and fault.start <= end and start <= fault.end]

    def disturbed(self, client, start, end):
        """Return whether a client was killed, paused or cut off during a period."""
        return any(client in fault.clients and fault.start <= end and start <= fault.end for fault in self.faults)
