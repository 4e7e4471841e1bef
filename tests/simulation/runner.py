"""Runs one seed: starts the world and the clients, injects faults, waits for recovery, and checks the result."""

import contextlib
import gc
import logging
import math
import random
import time
import traceback
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from rayrdma.framework.caller.remote.ray_hooks import SWITCH
from rayrdma.model.errors import UsageError
from rayrdma.testing.replicas import Replicas
from rayrdma.testing.world.kernel import WaitQueue
from rayrdma.testing.world.world import World
from tests.simulation import patching
from tests.simulation.auditor import Auditor, RestartAuditor
from tests.simulation.blob_rules import BlobRules
from tests.simulation.checks import CHECKS, Violation, check_log, check_restart, require
from tests.simulation.clients import Caller, Founder, Streamer, Witness
from tests.simulation.configuration import draw, draw_dense
from tests.simulation.duplicates import LateDuplicates
from tests.simulation.firewall import install_firewall
from tests.simulation.head_requests import forbid_head_requests_under_lock
from tests.simulation.history import History
from tests.simulation.leadership import check_leadership, record_challenges
from tests.simulation.limits import apply_limits
from tests.simulation.named_calls import Collector, Repeater, check_named_calls
from tests.simulation.nemesis import Nemesis
from tests.simulation.operators import OPERATOR_CHECKS, CarelessOperator, Operator
from tests.simulation.outside_calls import Delegator, check_outside_calls, record_early_starts, record_starts
from tests.simulation.primitive_clients import Holder, Tenant, Worker
from tests.simulation.prober import Prober
from tests.simulation.progress import check_dead_tasks_are_reported, check_innocent_work, check_nothing_starts_later
from tests.simulation.recoveries import count_recoveries
from tests.simulation.steps import STEP_CHECKS, Stepper, check_step_repeats, record_step_runs
from tests.simulation.troubles import Bystander, record_troubles
from tests.simulation.waiting_clients import Waiter
from tests.simulation.workflows import WORKFLOW_CHECKS, Deployer

RECOVERY_S = 120.0
"""The virtual time within which each phase must finish without faults. Ray needs a minute to notice a lost node."""
MAX_SWITCHES = 1_500_000
"""The limit on thread switches in one run. A run that exceeds it is in a busy loop."""
POLL_S = 0.25
STEP_START_S = 0.5
"""The time within which a new leader starts the pending steps."""
WORKING_ROLES = (
    *(Caller, Stepper, Streamer, Witness, Bystander, Tenant, Holder, Worker, Waiter),
    *(Delegator, Deployer, Repeater, Operator, CarelessOperator),
)
RESTART_SHARE = 0.4
"""The share of the runs that end with a restart of all processes."""


@dataclass(frozen=True)
class Outcome:
    """The result of one seed. ``signature`` and ``report`` are empty if it passed."""

    seed: int
    digest: int
    summary: str
    signature: str = ""
    report: str = ""
    operations: int = 0
    cpu_seconds: float = 0.0
    recoveries: Counter = field(default_factory=Counter)


class Run:
    """The state that the clients and the nemesis of one seed share.

    Attributes:
        nodes: the current cluster's nodes that are up. The first is its head.
        clients: every client that was started, by its process.
        working: the clients that are alive and run the workload, which excludes the founder and the auditor.
        activity: wakes whenever a client starts an operation.
        awaited_step: wakes whenever an awaited step starts that takes some time.
        prompt: wakes the idle clients of a dense run.
        progress: wakes whenever a client finishes.
        created, contested: the ledgers that callers have created, and the number in the name that they compete for.
        expiring: the names of the actors with a ttl.
        replicas: the replicas that are alive, each with its process.
        upgrading: the ledgers that a caller is upgrading.
        named_requests: the first request for each call id.
        trouble: what the next `Saboteur` starts.
    """

    def __init__(self, seed, configuration, world):
        self.seed, self.configuration, self.world, self.kernel = seed, configuration, world, world.kernel
        self.history = History(configuration, lambda: world.kernel.now)
        self.nodes, self.clients, self.working = list(self.kernel.nodes), {}, []
        self.activity, self.prompt, self.progress, self.stopping = WaitQueue(), WaitQueue(), WaitQueue(), False
        self.awaited_step = WaitQueue()
        self.named_requests, self.trouble = [], None
        self.created, self.contested, self.expiring, self.upgrading = {}, 0, [], set()
        primitives = [name for feature, name in (("leases", "semaphore"), ("queue", "queue")) if self._has(feature)]
        self.permanent_actors = [*dict(configuration.ledgers), *primitives]
        self.replicas = Replicas(world)
        self._blob_rules = BlobRules(world)
        self._random = random.Random(f"{seed} placement")

    def _has(self, feature):
        return feature in self.configuration.features

    def outside_clients(self):
        """Return the clients that a firewall keeps from the actors."""
        return list(self.clients.values())[::2] if self.configuration.has_firewall else []

    def execute(self):
        """Run the workload, and raise `Violation` if a guarantee is broken."""
        apply_limits(self.world, self.configuration)
        if "absent_head" in self.configuration.faults:  # that head returns, as one with Redis does
            patching.replace(self.world, "head._is_fault_tolerant", lambda: True)
            self.history.waits_for_head = forbid_head_requests_under_lock(self.world)
        self.history.recoveries = count_recoveries(self.world)
        record_starts(self.world, self.history)
        record_early_starts(self.world, self.history)
        record_challenges(self)
        record_step_runs(self)
        record_troubles(self)
        self.finish([self.start_client(Founder)], "creating the actors")
        if not self.configuration.verified:  # those calls wait for a follower's next poll
            self.finish([prober := self.start_client(Prober)], "probing the actors")
            self.kernel.kill(prober.process)
        if self.configuration.has_firewall:
            install_firewall(self.world, lambda process: self.clients.get(process) in self.outside_clients())
        if self._has("duplicates"):
            LateDuplicates(self)
        roles = [Stepper if self.configuration.has_steps else Caller] * 2
        roles += [Streamer if self._has("remote") else Caller] + [Tenant] * self._has("ttl")
        roles += [Holder] * (self.configuration.permits + 1) * self._has("leases") + [Worker] * 2 * self._has("queue")
        roles += [Waiter] * 3 * bool(self.configuration.max_tail)
        roles += [Delegator] * 2 * self.configuration.calls_out
        roles += [Deployer] * self.configuration.has_workflows
        roles += [Repeater] * 2 * self.configuration.has_named_calls
        roles += [Operator, CarelessOperator] * self.configuration.has_operators
        for role in roles:
            self.start_client(role)
        nemesis = Nemesis(self)
        nemesis.inject_all()
        self.stopping = True
        self.prompt.wake_all()
        self.finish(self.working, "a client")
        self._collect_named_calls()
        self.finish([self.start_client(Auditor)], "the audit")
        check_innocent_work(self.history)
        check_dead_tasks_are_reported(self.history)
        check_named_calls(self.history)
        for check in (*WORKFLOW_CHECKS, *OPERATOR_CHECKS, *CHECKS, check_leadership, check_outside_calls, *STEP_CHECKS):
            check(self.history)
        self._compare_replicas()
        if self._random.random() < RESTART_SHARE:
            nemesis.replace_all_processes()
            self._collect_named_calls()
            self.finish([self.start_client(RestartAuditor)], "the audit after a restart")
            check_named_calls(self.history)
            check_restart(self.history)
            check_step_repeats(self.history)
            check_log(self.history)
            if self.history.misdeeds:
                self.sleep(STEP_START_S)
        check_nothing_starts_later(self.history)

    def _collect_named_calls(self):
        if self.configuration.has_named_calls:
            self.finish([self.start_client(Collector)], "repeating the named calls")

    def _compare_replicas(self):
        """Require that the followers have the leader's state. Callers would notice only after a further failover."""
        self.replicas.catch_up()
        try:
            self.replicas.check_agreement()
        except UsageError as error:
            raise Violation("the replicas have different states", error) from None

    def start_client(self, role, node=None):
        client = role(self, f"{role.__name__.lower()} {len(self.clients)}")
        client.process = self.world.start_client(node or self._random.choice(self.nodes), client.name, client.main)
        self.clients[client.process] = client
        if role in WORKING_ROLES:
            self.working.append(client)
        return client

    def start_cluster(self):
        """Start another cluster on new nodes, beside the current one."""
        self.nodes = [self.kernel.add_node() for _ in range(self.configuration.nodes)]
        self.world.start_another_cluster(self.nodes)

    def restart_cluster(self):
        self.world.lose_power()
        self.upgrading.clear()  # no upgrade is in flight any more
        self.world.start_cluster(self.nodes)

    def add_missing_nodes(self):
        while len(self.nodes) < self.configuration.nodes:
            self.nodes.append(self.world.add_node())

    def sleep(self, seconds):
        deadline = self.kernel.now + seconds
        while self.kernel.now < deadline:
            self.kernel.sleep(min(POLL_S, deadline - self.kernel.now))
            self._check_threads()

    def finish(self, awaited, what):
        """Wait until these clients have finished."""
        deadline = self.kernel.now + RECOVERY_S
        while unfinished := [client for client in awaited if not client.finished]:
            if self.kernel.now > deadline:
                raise self._no_progress(unfinished[0], what)
            self.kernel.wait((self.progress,), POLL_S, what)
            self._check_threads()

    def _no_progress(self, client, what):
        own = [operation for operation in self.history.operations if operation.client == client.name]
        stuck = [operation for operation in own if operation.end == math.inf]
        threads = [f"{fiber} waits for {fiber.waits_for}, at\n{_stack(fiber)}" for fiber in client.process.fibers]
        if isinstance(client, Auditor):
            return Violation(f"it never happens that {client.waits_for[0]}", client.waits_for[1], *own[-2:], *threads)
        cause = f"{stuck[0].kind} hangs" if stuck else "it keeps failing"
        return Violation(f"{what} does not finish: {cause}", *(stuck or own[-2:]), *threads)

    def _check_threads(self):
        for violation in self._blob_rules.violations:
            raise Violation(*violation)
        for name, error in self.kernel.crashes:
            frame = traceback.extract_tb(error.__traceback__)[-1]
            signature = f"a thread died of {type(error).__name__} in {Path(frame.filename).name}:{frame.name}"
            raise Violation(signature, name, "".join(traceback.format_exception(error)))
        require(self.kernel.switches < MAX_SWITCHES, "a busy loop", self.kernel.now)


def _stack(fiber):
    frames = traceback.extract_stack(fiber.greenlet.gr_frame) if fiber.greenlet.gr_frame else []
    frames = [frame for frame in frames if "/testing/world/" not in frame.filename]
    return "\n".join(f"    {Path(frame.filename).name}:{frame.lineno} {frame.name}" for frame in frames[-8:])


class _Log(logging.Handler):
    """Collects what rayrdma logs, with the virtual time and the process."""

    def __init__(self):
        super().__init__()
        self.kernel, self.lines = None, []

    def emit(self, record):
        self.lines.append(line := f"{self.kernel.now:11.6f} {self.kernel.process} logs: {record.getMessage()}")
        if self.kernel.log is not None:
            self.kernel.log(line)


@contextlib.contextmanager
def _captured_log():
    logger, handler = logging.getLogger("rayrdma"), _Log()
    propagate, logger.propagate = logger.propagate, False
    logger.addHandler(handler)
    try:
        yield handler
    finally:
        logger.removeHandler(handler)
        logger.propagate = propagate


def run_seed(seed, log=None, configuration=None, dense=False):
    """Run one seed and return its `Outcome`. ``log`` receives the trace and then the history, line by line."""
    configuration, started = configuration or (draw_dense if dense else draw)(seed), time.process_time()
    signature = report = ""
    environ = {SWITCH: str(int(configuration.has_hooks))}
    with _captured_log() as logged, World(seed, configuration.nodes, environ=environ) as world:
        logged.kernel = kernel = world.kernel
        run, kernel.log = Run(seed, configuration, world), log
        run.history.logged = logged.lines
        try:
            run.execute()
        except Violation as violation:
            signature = violation.signature
            replay = (
                f"Replay with: python -m tests.simulation --seed {seed}{' --dense' * configuration.dense} --verbose"
            )
            details = [f"Seed {seed}: {violation}", configuration, *run.history.faults, *logged.lines[-8:], replay]
            report = "\n".join(map(str, details))
        if log is not None:
            _print_history(run.history, log)
        kernel.log, digest, count = None, kernel.digest, len(run.history.operations)
        summary = f"{count} operations, {kernel.now:.1f} virtual s, {kernel.switches} switches, digest {digest:08x}"
    gc.collect()  # now, so that no finalizer of this run executes during the next
    cpu_seconds = time.process_time() - started
    summary = f"seed {seed}: {signature or 'passed'}; {summary}, {cpu_seconds:.2f} s of CPU"
    return Outcome(seed, digest, summary, signature, report, count, cpu_seconds, run.history.recoveries)


def _print_history(history, log):
    for event in sorted([*history.operations, *history.faults], key=lambda event: event.start):
        log(str(event))
        if (error := getattr(event, "error", None)) is not None and not isinstance(error, event.expected):
            log("".join(traceback.format_exception(error)))
    for name, entries in history.ledgers.items():
        log(f"ledger {name}: {entries}")
