"""The rules that give a round its verdict. `judge` finds the cause, and renders the reason from it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from rayrdma.laboratory.checks.observation import Holdup, Observation
from rayrdma.laboratory.checks.outcome import blocked, has_used_up_rounds, must_terminate
from rayrdma.laboratory.checks.registry import Checked
from rayrdma.laboratory.faults.listing import MAX_FULL_LIST, list_briefly, list_parties
from rayrdma.laboratory.inputs.reference import LOGS
from rayrdma.laboratory.services.performance import stalled_since
from rayrdma.model.tasks import Shortfall

from .quantities import format_count
from .result import Cause, group_by_value

MAX_LISTED_WAITERS = 5
"""At most this many processes with the same wait are listed individually. A larger group is shown as a count."""
MAX_LISTED_WAITS = 4
"""If many processes wait, only this many of the most common waits are listed."""
SETTLED = "settled without a decision"

_HOLDUPS = {
    Holdup.STILL_ACTIVE: Cause.STILL_ACTIVE,
    Holdup.SLOW_ACTOR: Cause.SLOW_ACTOR,
    Holdup.OWN_CODE: Cause.OWN_CODE,
}
_SENTENCES = {
    Cause.COMPLETED: "every live process completed its work",
    Cause.NO_DECISION_REQUIRED: "no process decided, and the problem requires no decision in this run",
    Cause.ALL_CRASHED: "no process is left to decide",
    Cause.ALL_SETTLED: f"every live process {SETTLED}",
    Cause.CUT_OFF: "no process decided, and the round did not wait for all of them",
    Cause.EVENT_LIMIT: (
        "the run was cut short: it reached the limit of --max-events, so raise that (or end a play with 'and so on')"
    ),
    Cause.STILL_ACTIVE: "processes were still active at the timeout, so a longer --timeout may help",
    Cause.SLOW_ACTOR: "an actor was too slow or paused, so a longer --timeout may help",
    Cause.OWN_CODE: "a process's own code had not returned at the timeout",
}


class Judgement(NamedTuple):
    """The cause of a round's verdict, and the line that explains it."""

    cause: Cause
    reason: str

    @property
    def verdict(self) -> str:
        """The verdict that the cause implies."""
        return self.cause.verdict


def judge(observation: Observation, checked: Sequence[Checked], ended: bool) -> Judgement:
    """Return the verdict on one round.

    Args:
        ended: True if no further event was possible in the round; False if it was cut short.
    """
    cause = _find_cause(observation, checked, ended)
    reason = _explain(cause, observation, checked)
    if observation.losses and not _holds_despite_losses(cause, observation):
        return Judgement(Cause.LOST, f"{list_briefly(observation.losses, '; ')}; {reason}")
    return Judgement(cause, reason)


def _find_cause(observation: Observation, checked: Sequence[Checked], ended: bool) -> Cause:
    if any(each.violation is not None for each in checked):
        return Cause.VIOLATION
    # A process that waits at a timeout may only be late, so the holdup comes before the waits.
    if observation.holdup is not None:
        return _HOLDUPS[observation.holdup]
    # A round that comes to rest early is blocked as it would be without a duration.
    has_rested = observation.ended and not (observation.protocol.decides or blocked(observation))
    is_timed = observation.has_run_its_duration or (observation.duration is not None and has_rested)
    if is_timed and not observation._shortage:
        if observation.protocol.decides and must_terminate(observation) and _lacks_a_decision(observation):
            return Cause.CUT_OFF
        return Cause.CHECK_NOT_RUN if _missed_checks(checked) else Cause.DURATION
    if blocked(observation):
        return Cause.ROUND_LIMIT if has_used_up_rounds(observation) else Cause.WAITING
    if not ended and observation._shortage:
        return Cause.MEMORY_LIMIT
    if not ended:
        return Cause.STILL_ACTIVE if observation.live else Cause.EVENT_LIMIT
    if _missed_checks(checked):
        return Cause.CHECK_NOT_RUN
    if not observation.protocol.decides:
        return Cause.COMPLETED
    if observation.decisions:
        return Cause.DECIDED
    if not must_terminate(observation):
        return Cause.NO_DECISION_REQUIRED
    if observation.absent:
        return Cause.CUT_OFF
    return Cause.ALL_SETTLED if observation.finished else Cause.ALL_CRASHED


def _lacks_a_decision(observation: Observation) -> bool:
    return not observation.decisions or bool(_still_deciding(observation))


def _still_deciding(observation: Observation) -> list[str]:
    """Return the processes ("p0") that still owe their single decision. The replicas of a log owe no last slot."""
    if any(decided.slot for decided in observation.decisions):
        return []
    unfinished = set(observation._alive) - observation.finished - observation.absent.keys()
    return [f"p{process}" for process in sorted(unfinished) if process < observation.n - observation.protocol.clients]


def _holds_despite_losses(cause: Cause, observation: Observation) -> bool:
    """Return whether a cause rests on something that happened. The lack of an event may be due to an accident."""
    if cause is Cause.COMPLETED:  # "every live process" says nothing if none is left
        return bool(observation.finished)
    return cause in (Cause.VIOLATION, Cause.DECIDED)


def _missed_checks(checked: Sequence[Checked]) -> list[Checked]:
    return [each for each in checked if each.is_required and each.not_run]


def _explain(cause: Cause, observation: Observation, checked: Sequence[Checked]) -> str:
    match cause:
        case Cause.VIOLATION:
            return next(str(each.violation) for each in checked if each.violation is not None)
        case Cause.CHECK_NOT_RUN:
            missed = _missed_checks(checked)[0]
            return f"the check {missed.check.__name__} could not run: {missed.not_run}"
        case Cause.MEMORY_LIMIT:
            return observation._shortage
        case Cause.DURATION:
            parts = [f"the round lasted its {observation.duration:g} ms"]
            if not observation.has_run_its_duration:
                parts += ["it came to rest before that", *_describe_waits(observation.undecided)]
            elif observation.decisions:
                parts.append(_describe_decisions(observation))
            elif (last_reply := stalled_since(observation)) is not None:  # its clients retry, so it never rests
                parts.append(f"no request was answered after {last_reply:g} ms")
        case Cause.CUT_OFF if observation.has_run_its_duration:
            late = _still_deciding(observation)
            what = f"{list_parties(late)} did not decide" if observation.decisions else "no process decided"
            parts = [f"{what} within {observation.duration:g} ms, so a longer --duration may help"]
        case Cause.DECIDED:
            parts = [_describe_decisions(observation), *describe_excused(excused(observation))]
        case Cause.WAITING | Cause.ROUND_LIMIT:
            parts = [*_describe_waits(observation.undecided)]
        case Cause.STILL_ACTIVE | Cause.SLOW_ACTOR | Cause.OWN_CODE:
            parts = [_SENTENCES[cause], *_describe_waits(observation.late)]
        case Cause.CUT_OFF:
            parts = [_SENTENCES[cause], *describe_excused(excused(observation))]
        case _:
            parts = [_SENTENCES[cause]]
    return "; ".join(parts)


def _describe_decisions(observation: Observation) -> str:
    protocol, decisions = observation.protocol, observation.decisions
    slots = {decided.slot for decided in decisions}
    if not any(slots):
        deciders = {decided.process for decided in decisions}  # a process may decide again after a restart
        values = sorted(group_by_value((decided.process, decided.value) for decided in decisions))
        return f"{len(deciders)} of {observation.n} processes decided {list_briefly(values, ' and ')}"
    # Any protocol may decide slots, but only the clients of a built-in log are known to wait for their answers.
    if not issubclass(protocol, tuple(LOGS.values())):
        return f"{format_count(len(slots), 'slot was', 'slots were')} decided"
    faulty = observation.crashed | observation.byzantine | observation.absent.keys()
    whose = " of the remaining clients" if max(faulty, default=-1) >= observation.n - protocol.clients else ""
    return f"{max(slots)} slots were decided, and every request{whose} was answered"


def excused(observation: Observation) -> dict[str, str]:
    """Return the live processes ("p0") that have not decided and did not have to, each with the reason."""
    protocol = observation.protocol
    servers = range(observation.n - protocol.clients if protocol.decides else 0)
    settled = observation.finished - {decided.process for decided in observation.decisions}
    reasons = {process: SETTLED for process in settled if process in servers} | dict(observation.absent)
    return {f"p{process}": reasons[process] for process in sorted(reasons)}


def describe_excused(reasons: Mapping[str, str]) -> Iterator[str]:
    """Yield a phrase for each entry of `excused`, or one for many processes that have the same reason."""
    groups: dict[str, list[str]] = {}
    for process, why in reasons.items():
        groups.setdefault(why, []).append(process)
    for why, processes in groups.items():
        if len(processes) <= MAX_FULL_LIST:
            yield from (f"{process} {why}" for process in processes)
        else:
            yield f"each of {list_parties(processes)} {why}"


def _describe_waits(undecided: Mapping[int, str]) -> Iterator[str]:
    by_wait: dict[str, list[int]] = {}
    for id, wait in undecided.items():
        by_wait.setdefault(wait, []).append(id)
    groups = [*by_wait.items()]
    is_long = len(undecided) > MAX_FULL_LIST and len(groups) > MAX_LISTED_WAITS
    if is_long:
        # An unmet quorum explains the most, even if only the leader reports it.
        groups.sort(key=lambda group: (not isinstance(group[0], Shortfall), -len(group[1])))
    for what, (first, *others) in groups[: MAX_LISTED_WAITS if is_long else None]:
        if len(others) < (1 if is_long else MAX_LISTED_WAITERS):
            yield from (f"p{id} {_wait(what)}" for id in (first, *others))
        else:
            yield f"p{first} and {len(others)} more{':' if isinstance(what, Shortfall) else ' wait for'} {what}"
    if is_long:
        yield f"{sum(len(ids) for _, ids in groups[MAX_LISTED_WAITS:])} more with other waits"


def _wait(what: str) -> str:
    return what if isinstance(what, Shortfall) else f"waits for {what}"
