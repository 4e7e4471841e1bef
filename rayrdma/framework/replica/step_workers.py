"""Runs a leader's awaited steps in step workers, and replaces a worker that is lost (rule S4).

The steps of one version of the code share a worker, so one that kills it takes the others with it. A step that loses
a second worker is a *suspect*. The suspects of each lost worker are halved, and each half gets a new worker, until the
culprit is alone. Only a worker that a step has lost alone counts against it.

Nothing can stop the thread of a cancelled step, except the end of its process. A worker in which such threads
hang is *retired*: it gets no more steps, and is ended once those that are still wanted have finished.

Threads and locks: everything runs under the replica's lock, except the receipt of answers, and the creation and the
end of a worker, which need Ray's head (rule O8). The callbacks on Ray's threads only store their results, and wake
a job.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any, NamedTuple

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.core.state_machine.outbox_records import STEP_PREFIX, OutsideCall
from rayrdma.framework.outside.answers import failure
from rayrdma.framework.outside.options import Variables, environment_option
from rayrdma.framework.replica.abandoned_steps import AbandonedSteps
from rayrdma.framework.replica.call_code import CallCode
from rayrdma.framework.replica.call_settler import CallKey, CallSettler, Flight
from rayrdma.framework.replica.head_waits import HeadQueue
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.framework.steps.worker import MAX_RUNNING_STEPS, StepCall, StepWorkerActor
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.head_requests import HeadAnswers, NeedsHead
from rayrdma.system.ray_support.nodes import this_node_id
from rayrdma.system.steady_clock import monotonic

MAX_LOST_WORKERS = 3
"""A step fails once it has lost this many workers alone."""
MAX_SUSPECT_WORKERS = 4
"""How many workers with suspects run at once for one version."""
MAX_ABANDONED_STEPS = 1024
"""A worker is retired once this many cancelled steps keep running in it."""
ABANDONED_TIMEOUT_S = 300.0
"""It is also retired once one of them has kept running for this long."""
CANCEL_TIMEOUT_S = 30.0
"""A worker that does not take a cancellation within this time is replaced, because a step blocks its event loop."""
CHECK_INTERVAL_S = 1.0

logger = logging.getLogger(__name__)


class WorkerKind(NamedTuple):
    """A version of the actor's code, and the number of a set of suspects; 0 for the worker that other steps share."""

    pickled_class: bytes
    variables: Variables
    suspects: int = 0


@dataclass(eq=False)
class StepRun:
    """A step for whose answer a flight waits.

    Attributes:
        lost_workers: how many workers it has lost while no other step could be the cause.
        cancelled_at: the monotonic time at which its worker was asked to cancel it; infinite if it was not.
    """

    key: CallKey
    flight: Flight
    call: OutsideCall
    is_repeat: bool = False
    lost_workers: int = 0
    cancelled_at: float = math.inf

    @property
    def is_cancelled(self) -> bool:
        """Whether its worker was asked to cancel it."""
        return self.cancelled_at < math.inf


@dataclass(eq=False)
class Worker:
    """A step worker.

    Attributes:
        actor: its handle; None until Ray has created it.
        runs: the steps that it was sent, and has not answered. A cancelled step answers when it has ended.
        error: why it is lost; None while it is not.
        deadline: the monotonic time by which it must have taken a cancellation.
    """

    kind: WorkerKind
    actor: Any = None
    runs: dict[StepRun, None] = field(default_factory=dict)
    has_started: bool = False
    is_retired: bool = False
    error: BaseException | None = None
    deadline: float = math.inf

    @property
    def capacity(self) -> int:
        """How many more steps it can be sent now."""
        is_open = self.has_started and self.error is None and not self.is_retired
        return MAX_RUNNING_STEPS - len(self.runs) if is_open else 0

    def uncancelled_runs(self) -> list[StepRun]:
        """Return those of its steps that it was not asked to cancel."""
        return [run for run in [*self.runs] if not run.is_cancelled]


class SentGroup(NamedTuple):
    """The unanswered steps of one request to a worker, by the names of their calls."""

    worker: Worker
    number: int
    runs: dict[str, StepRun]


class StepWorkers:
    """The step workers of one replica. Ray ends them with its process."""

    def __init__(
        self, supervisor: ReplicaSupervisor, settler: CallSettler, code: CallCode, abandoned: AbandonedSteps
    ) -> None:
        self._supervisor = supervisor
        self._settler = settler
        self._code = code
        self._abandoned = abandoned
        self._workers: list[Worker] = []
        self._queues: dict[WorkerKind, deque[StepRun]] = {}
        self._start_error = ""
        self._numbers = count()
        self._suspect_numbers = count(1)
        self._unfinished: deque[SentGroup] = deque()  # the groups whose next answers have yet to be requested
        self._head = HeadQueue(supervisor.spec.origin, "starting and ending step workers")
        self._collector = Job(supervisor.spec.origin, "collecting the results of steps", self._collect)
        self._job = Job(supervisor.spec.origin, "running steps", self._run, CHECK_INTERVAL_S)

    def add(self, key: CallKey, call: OutsideCall) -> None:
        """Queue the step of a call that is committed and stored. Dropping its flight cancels it."""
        assert all(call.inputs.values()), "S4: a step is released only with the values of its arguments"
        self._queues.setdefault(self._kind_of(call.name), deque()).append(StepRun(key, self._settler.expect(key), call))

    def flush(self) -> None:
        """Send the queued steps. If some need a new worker, start that in the background."""
        self._send_queued()
        if self._queues:
            self._job.run_in(CHECK_INTERVAL_S if self._start_error else 0)

    def check_soon(self) -> None:
        """Cancel the steps whose flights were dropped, in the background."""
        if self._workers or self._queues:
            self._job.run_in(0)

    def close(self) -> None:
        """End all workers, because the replica has stopped. This needs no lock."""
        self._job.cancel()
        for worker in [*self._workers]:
            self._head.add(partial(_kill, worker))

    def cancelled_steps(self) -> dict[str, str]:
        """Return the target of each step that has been cancelled and still runs, by the name of its call."""
        runs = (run for worker in self._workers for run in [*worker.runs])
        return {run.call.name: run.call.receiver.name for run in runs if run.is_cancelled}

    def _kind_of(self, call: str) -> WorkerKind:
        return WorkerKind(self._code.code_of("", call).kind, self._code.variables("", call))

    def _is_wanted(self, run: StepRun) -> bool:
        return self._settler.flights.get(run.key) is run.flight and not run.flight.answer

    def _knows_pending_steps(self) -> bool:
        """Return whether this replica leads and has caught up. Another one might start a step that has an answer."""
        replica = self._supervisor.incarnation.replica
        term = replica.leader if self._supervisor.is_leader else None
        return term is not None and term.prepared.done and replica.state.applied >= term.tail

    def _send_queued(self) -> None:
        for worker in self._workers if self._knows_pending_steps() else ():
            queue = self._queues.get(worker.kind)
            if queue and (runs := self._take_startable(queue, worker.capacity)):
                worker.runs.update(dict.fromkeys(runs.values()))
                group = SentGroup(worker, next(self._numbers), runs)
                steps = {name: _step_call(run.call) for name, run in runs.items()}
                self._request(worker, "start", (group.number, steps), partial(self._receive, group))
        self._queues = {kind: queue for kind, queue in self._queues.items() if any(map(self._is_wanted, queue))}

    def _take_startable(self, queue: deque[StepRun], limit: int) -> dict[str, StepRun]:
        """Remove up to ``limit`` steps that may start from a queue, and return them by the names of their calls."""
        runs: dict[str, StepRun] = {}
        in_doubt = []
        while queue and len(runs) < limit:
            run = queue.popleft()
            call = self._settler.find(run.key)
            if call is None:  # an earlier leader has delivered its answer meanwhile
                self._settler.flights.pop(run.key, None)
            elif not self._is_wanted(run):
                continue
            elif call.has_lost_waiter and not self._abandoned.is_kept(call.name):  # it may be abandoned (S5)
                in_doubt.append(run)
            else:
                runs[call.name] = run
        queue.extendleft(reversed(in_doubt))
        return runs

    def _send_cancellations(self, worker: Worker, runs: list[StepRun]) -> None:
        self._request(worker, "cancel", ([run.call.name for run in runs],), partial(self._on_response, worker))

    def _request(self, worker: Worker, method: str, args: tuple[Any, ...], on_result: Callable[[Any], None]) -> None:
        """Call a worker. If that fails in any way, the worker counts as lost, so that no step waits forever."""

        def fail(error: BaseException) -> None:
            worker.error = error
            self._job.run_in(0)

        def finish(future: Any) -> None:
            if future.exception() is None:
                on_result(future.result())
            else:
                fail(future.exception())

        try:
            getattr(worker.actor, method).remote(*args).future().add_done_callback(finish)
        except Exception as error:  # such as a full object store
            fail(error)

    # Receiving answers

    def _receive(self, group: SentGroup, answers: dict[str, bytes]) -> None:
        for name, answer in answers.items():
            run = group.runs.pop(name)
            group.worker.runs.pop(run, None)
            self._settler.deliver(run.key, run.flight, answer)
        if group.runs:
            self._unfinished.append(group)
            self._collector.run_in(0)
        if self._queues:
            self._job.run_in(0)

    def _collect(self) -> None:
        while self._unfinished:
            group = self._unfinished.popleft()
            self._request(group.worker, "collect", (group.number,), partial(self._receive, group))

    def _on_response(self, worker: Worker, _: None) -> None:
        worker.has_started = True
        worker.deadline = math.inf
        self._start_error = ""
        self._job.run_in(0)

    # The background job

    def _run(self) -> float:
        with self._supervisor.lock:
            has_failed_to_start = any(each.error is not None and not each.has_started for each in self._workers)
            for worker in [*self._workers]:
                self._check(worker)
            self._send_queued()
            for kind in () if has_failed_to_start else [*self._queues]:  # pause before another start
                self._add_worker(kind)
            if self._queues and self._start_error:
                raise EnvironmentProblem(f"steps wait, because Ray cannot start their worker: {self._start_error}")
            return CHECK_INTERVAL_S if self._workers or self._queues else NEVER

    def _check(self, worker: Worker) -> None:
        """Cancel a worker's unwanted steps, and remove it if it is lost, blocked or no longer needed."""
        now = monotonic()
        unwanted = [run for run in worker.uncancelled_runs() if not self._is_wanted(run)]
        for run in unwanted:
            run.cancelled_at = now
        if not worker.is_retired and _has_hanging_steps(worker, now):
            logger.warning("cancelled steps keep running, so their worker is replaced; give their I/O a timeout")
            worker.is_retired = True
        if worker.deadline < now:
            logger.warning("an async step blocks its worker, which is replaced; make it a def step, and use .remote()")
            self._remove(worker)
        elif worker.error is not None or not self._is_needed(worker):
            self._remove(worker)
        elif unwanted:
            worker.deadline = min(worker.deadline, now + CANCEL_TIMEOUT_S)
            self._send_cancellations(worker, unwanted)

    def _is_needed(self, worker: Worker) -> bool:
        if worker.uncancelled_runs():
            return True
        if worker.is_retired:
            return False
        if worker.kind in self._queues:
            return True
        return self._supervisor.is_leader and self._has_present_code(worker)  # it keeps the steps' connections

    def _has_present_code(self, worker: Worker) -> bool:
        try:
            with HeadAnswers().deferring():
                return worker.kind == self._kind_of("")
        except NeedsHead:  # that code has not been exported yet
            return False

    def _remove(self, worker: Worker) -> None:
        self._workers.remove(worker)
        cause = "" if worker.error is None else str(worker.error).strip().rpartition("\n")[2]
        if not worker.has_started:
            self._start_error = cause
        elif cause:
            logger.warning("a step worker was lost with %d running steps: %s", len(worker.runs), cause)
        self._repeat_steps(worker)
        self._head.add(partial(_kill, worker))

    def _repeat_steps(self, worker: Worker) -> None:
        """Queue the steps of a removed worker again, except one that has lost too many workers alone."""
        runs = worker.uncancelled_runs()
        if len(runs) == len(worker.runs) == 1:
            runs[0].lost_workers += 1
        suspects = []
        for run in runs:
            if run.lost_workers >= MAX_LOST_WORKERS:
                self._settler.deliver(run.key, run.flight, failure(_too_many_losses(run.call)))
            elif run.is_repeat:
                suspects.append(run)
            else:  # most losses are no step's fault, so the first one does not justify further processes
                run.is_repeat = True
                self._queues.setdefault(worker.kind, deque()).append(run)
        middle = len(suspects) // 2
        for half in filter(None, (suspects[:middle], suspects[middle:])):
            self._queues[worker.kind._replace(suspects=next(self._suspect_numbers))] = deque(half)

    def _add_worker(self, kind: WorkerKind) -> None:
        """Start a worker, unless there is one of its kind, or its suspects must wait for their turn."""
        kinds = [each.kind for each in self._workers if not each.is_retired]
        same_version = [each for each in kinds if each._replace(suspects=kind.suspects) == kind]
        suspect_workers = sum(each.suspects > 0 for each in same_version)
        if kind in kinds or (kind.suspects and suspect_workers >= MAX_SUSPECT_WORKERS):
            return
        worker = Worker(kind)
        self._workers.append(worker)
        self._head.add(partial(self._create, worker))

    def _create(self, worker: Worker) -> None:
        kind = worker.kind
        # The affinity is soft, because a draining node starts no actor. Ray ignores it without a resource.
        strategy = NodeAffinitySchedulingStrategy(this_node_id(), soft=True)
        options = {"scheduling_strategy": strategy, "memory": 1, **environment_option({}, kind.variables)}
        try:
            worker.actor = StepWorkerActor.options(**options).remote(kind.pickled_class)
        except Exception as error:
            worker.error = error
        else:  # it gets steps only after this response, so that a failed start counts against none of them
            self._send_cancellations(worker, [])


def _kill(worker: Worker) -> None:
    if worker.actor is not None:
        ray.kill(worker.actor)


def _has_hanging_steps(worker: Worker, now: float) -> bool:
    """Return whether a worker's cancelled steps are too many, or one has continued for too long."""
    ages = [now - run.cancelled_at for run in [*worker.runs] if run.is_cancelled]
    lingering = sum(age >= CHECK_INTERVAL_S for age in ages)  # one that has just been cancelled may be about to end
    return lingering >= MAX_ABANDONED_STEPS or max(ages, default=0) >= ABANDONED_TIMEOUT_S


def _step_call(call: OutsideCall) -> StepCall:
    return call.receiver.name.removeprefix(STEP_PREFIX), call.callee, call.arguments, call.inputs


def _too_many_losses(call: OutsideCall) -> EnvironmentProblem:
    return EnvironmentProblem(
        f"the {call.receiver.name} was given up, because its process died {MAX_LOST_WORKERS} times while it ran; "
        "check whether it exits, crashes or runs out of memory"
    )
