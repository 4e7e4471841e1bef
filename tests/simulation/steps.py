"""The client that makes ledgers call steps, and the checks of rules S1 to S4.

The general checks do the rest. A head depends on every recorded answer, so `check_durability` notices one that changes,
and `check_findings` allows no finding against a method with steps.
"""

import math
from collections import defaultdict
from typing import NamedTuple

from tests.simulation import patching
from tests.simulation.actors import Refused
from tests.simulation.checks import positions, refuses_dropped_inputs, require, surviving_heads
from tests.simulation.clients import Caller
from tests.simulation.history import LOSSES, PROMPT_S, SHORTAGES
from tests.simulation.leadership import BEGIN_TERM, SUSPICION_S
from tests.simulation.limits import ARRAY_BYTES, MAX_INPUT_BYTES
from tests.simulation.step_actors import AWAITED_FORMS, BLOCKING, Work, report_run

SYNC_KINDS = "append_steps", "send_steps"
ASYNC_KINDS = "run_steps", "start_steps"
SIZES = *[0] * 5, 3_000, ARRAY_BYTES, MAX_INPUT_BYTES
WORKER_LOSSES = "kill_step_worker", "kill", "crash", *LOSSES
SEPARATIONS = "pause", "pause_client", "partition", "stalls", "starve", "take_over"
"""The faults during which a leader or its worker can continue without knowing that it has been replaced."""


class Order(NamedTuple):
    """The value of an operation with steps: the ledger that calls them, and their list of `Work`."""

    ledger: str
    plan: list


class StepRun(NamedTuple):
    """One run of a step. Its index in `History.step_runs` is the serial number that it returns or raises."""

    work: Work
    key: str
    time: float
    process: str


def record_step_runs(run):
    """Add each `StepRun` and the start of each term to the history, until the world ends."""
    history = run.history
    begin_term = patching.current(BEGIN_TERM)

    def record_run(work, key):
        history.step_runs.append(StepRun(work, key, run.kernel.now, repr(run.kernel.process)))
        run.kernel.trace(f"runs the step {work}")
        if work.form != BLOCKING and work.seconds:
            run.awaited_step.wake_all()
        return len(history.step_runs) - 1

    def record_and_begin(state):
        history.term_starts.append(run.kernel.now)
        return begin_term(state)

    patching.replace(run.world, "step.REPLACEMENTS", {(report_run.__module__, report_run.__name__): record_run})
    patching.replace(run.world, BEGIN_TERM, record_and_begin)


class Stepper(Caller):
    """A caller that gives half of its turns to methods with steps. Such an operation's kind is its method's name."""

    def step(self):
        ledger = self.random.choice([name for name, pool in self.pools.items() if pool is None])
        waits = self.configuration.waits(ledger)
        if waits:  # this returns at once, so that steps are in flight during the next operation, such as an upgrade
            self._order("start_steps", ledger)
        if self.random.random() < 0.5:
            super().step()
        else:
            self._order(self.random.choice([*SYNC_KINDS, *["run_steps"] * waits]), ledger)

    def _order(self, kind, ledger):
        name, forms, args = ledger, [BLOCKING], []
        if kind == "send_steps":
            name, args = self.pick(), [self.handle(ledger)]
        elif kind in ASYNC_KINDS:
            forms, args = [BLOCKING, BLOCKING, *AWAITED_FORMS], [self.random.choice([0.0, 0.02, 0.3])]
        method = getattr(self.handle(name), kind)
        with self.operation(kind, name, expected=(Refused,)) as call:
            plan = [self._draw_work(call.id, number, forms) for number in range(self.random.randint(1, 3))]
            call.value = Order(ledger, plan)
            try:
                call.heads[name] = method(call.id, plan, *args)
            except Refused as refusal:
                if name in self.configuration.atomic:
                    raise
                call.heads[name] = refusal.head

    def _draw_work(self, call, number, forms):
        form = self.random.choice(forms)
        seconds = self.random.choice([0.0, 0.0, 0.005] if form == BLOCKING else [0.0, 0.05, 0.3])
        return Work(call, number, form, self.random.choice(SIZES), seconds, fails=self.random.random() < 0.3)


class Answer(NamedTuple):
    """What a ledger has recorded of a step, and where."""

    ledger: str
    position: int
    key: str
    outcome: int | str


def _answers(history, kind):
    """Return the entries of one kind as lists of `Answer`, by the call and the number of their step."""
    answers = defaultdict(list)
    for name, entries in history.ledgers.items():
        for position, entry in enumerate(entries, 1):
            if entry[0] == kind:
                answers[entry[1:3]].append(Answer(name, position, *entry[3:]))
    return answers


def _may_have_been_full(history):
    """Return whether a command may have been refused after it had run, because the state could not grow."""
    return bool(history.faults_during(SHORTAGES, 0.0, math.inf))


def check_step_answers(history):
    """A method gets each step's answer once, from a run with its arguments. A rollback removes only its own answers."""
    stepped, confirmed = _answers(history, "stepped"), _answers(history, "step confirmed")
    began, survivors = positions(history), surviving_heads(history)
    for operation in history.of_kind(*SYNC_KINDS, *ASYNC_KINDS):
        ledger, plan = operation.value
        is_message = operation.kind == "send_steps"
        has_run = bool(began[operation.id]) or operation.heads.get(ledger) in survivors[ledger]
        # A coroutine may be cancelled between two steps, if it loses its caller.
        may_stop = operation.kind == "run_steps" and not has_run
        for work in plan:
            answers, replies = stepped[work.call, work.number], confirmed[work.call, work.number]
            evidence = operation, work, *answers, *replies
            is_undone = is_message and work.fails and ledger in history.configuration.atomic
            is_undone = is_undone or any(refuses_dropped_inputs(each.outcome) for each in replies)
            if is_undone or not (has_run or operation.kind == "run_steps"):
                require(not answers, "a step's answer survived its rollback", *evidence)
            elif answers or not may_stop:
                require(len(answers) == 1, "a step's answer was not recorded exactly once", *evidence)
            if is_message and has_run and not may_stop:
                require(len(replies) == 1, "a callback did not get the result once", *evidence)
            for answer in (*answers, *replies):
                require(_is_genuine(history, work, answer), "a step's answer is not what it returned", *evidence)
            require(len({each.outcome for each in (*answers, *replies)}) <= 1, "a step's answer changed", *evidence)


def _is_genuine(history, work, answer):
    if isinstance(answer.outcome, int):
        run = history.step_runs[answer.outcome]
        return (run.work, run.key) == (work, answer.key)
    if refuses_dropped_inputs(answer.outcome):
        return work.form == BLOCKING and work.size >= ARRAY_BYTES
    if "its process died 3 times" in answer.outcome:
        return len(history.faults_during(WORKER_LOSSES, history.operations[work.call].start, math.inf)) >= 3
    return False


def check_step_repeats(history):
    """A step runs again only after a loss, and not once a client has seen its answer. An awaited one keeps its key."""
    stepped, survivors = _answers(history, "stepped"), surviving_heads(history)
    runs_by_work = defaultdict(list)
    for run in history.step_runs:
        runs_by_work[run.work].append(run)
    for work, runs in runs_by_work.items():
        if len(runs) == 1:
            continue
        operation, end = history.operations[work.call], runs[-1].time
        if work.form != BLOCKING:
            require(len({run.key for run in runs}) == 1, "an awaited step ran again with another key", *runs)
        separations = history.faults_during(SEPARATIONS, operation.start - SUSPICION_S, end)
        for answer in stepped[work.call, work.number]:
            seen_at = _first_seen(history, answer, survivors[answer.ledger])
            # Nothing can stop a replaced leader, or its worker, from starting what it had already been sent.
            may_be_stale = any(fault.start <= seen_at and end <= fault.end + SUSPICION_S for fault in separations)
            require(end <= seen_at or may_be_stale, "a step ran again after its answer was logged", answer, *runs)
        require(_has_causes(history, runs, separations), "a step ran again without a cause", operation, *runs)


def _first_seen(history, answer, heads):
    """Return when a client first got one of these heads that includes an answer."""
    later = {head for head in heads if head[0] >= answer.position}
    return min((each.end for each in history.operations if each.heads.get(answer.ledger) in later), default=math.inf)


def _has_causes(history, runs, separations):
    """Return whether a loss or a rollback explains each repeat of a step. `check_leadership` judges the terms."""
    work = runs[0].work
    start, end = history.operations[work.call].start, runs[-1].time
    # A command that must log the state is rolled back and tried again while that state cannot be copied (S2).
    if work.form == BLOCKING and (history.configuration.has_blockers or _may_have_been_full(history)):
        return True
    # The old leader takes calls until it notices the new term.
    terms = sum(start - PROMPT_S <= time <= end for time in history.term_starts)
    worker_losses = [] if work.form == BLOCKING else history.faults_during(WORKER_LOSSES, start, end)
    # Without a new term, a fault explains only a repeat in another process.
    moves = min(len({run.process for run in runs}) - 1, len(worker_losses) + len(separations))
    return len(runs) <= 1 + terms + moves


STEP_CHECKS = check_step_repeats, check_step_answers
