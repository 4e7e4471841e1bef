"""Turns an actor's status into the verdict and the warnings that both ``rayrdma status`` and its page show."""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

from rayrdma.framework.core.executor.commands import describe_copying
from rayrdma.framework.spec.status import NOT_PARTICIPATING, Status


class Health(StrEnum):
    """The verdict on an actor. The worst comes first."""

    NO_QUORUM = "no quorum"
    NO_LEADER = "no leader responds"
    DEGRADED = "degraded"
    WARNINGS = "up, with warnings"
    HEALTHY = "healthy"


class Diagnosis(NamedTuple):
    """What an operator should know of an actor.

    Attributes:
        health: the verdict. `Status.whole` covers both `Health.HEALTHY` and `Health.WARNINGS`.
        warnings: a label and a text for each problem. Those that affect availability come first.
    """

    health: Health
    warnings: list[tuple[str, str]]


def diagnose(status: Status) -> Diagnosis:
    """Return the verdict on an actor, and its warnings."""
    hosting, work = [*_hosting_warnings(status)], [*_work_warnings(status)]
    if status.may_lose < 0:
        health = Health.NO_QUORUM
    elif status.leader is None and not status.joined:
        health = Health.NO_LEADER
    elif not status.whole:
        health = Health.DEGRADED
        # A replica that has not started yet is absent from the status, so nothing else has explained this verdict.
        hosting = hosting or [("replicas", f"too few, or on too few nodes: {len(status.replicas)} running")]
    else:
        health = Health.WARNINGS if hosting or work else Health.HEALTHY
    return Diagnosis(health, hosting + work)


def has_current_figures(status: Status) -> bool:
    """Return whether the status knows the actor's size, calls and messages. If not, its zeros mean "unknown".

    Without a leader, the figures come from no replica, or from one that may have just restarted with an empty state.
    """
    if status.leader is not None:
        return True
    # A process that has joined may lead, but does not report. Its followers do.
    return bool(status.joined) and any(replica and replica.applied for replica in status.replicas.values())


def replica_label(name: str) -> str:
    """Return the short name of the replica in the Ray actor with this name."""
    return found[1] if (found := re.search(r"/(replica-\d+)$", name)) else "manager"


def _hosting_warnings(status: Status) -> Iterator[tuple[str, str]]:
    if status.may_lose < 0:
        why = "a majority of the log copies must be reachable; if their nodes are permanently lost, so is the state"
        yield "stalled", f"{why}: stop() the actor and create it again"
    if status.silent:
        yield "unreachable", f"{status.silent} of {status.memories} log copies"
    if status.lacks:
        yield "missing", status.lacks
    for job in status.failures:
        member = f" of '{job.member}'" if job.member and not status.pool else ""
        yield "failing", f"{job.job}{member} (pid {job.pid}): {job.cause}"
    for name, replica in status.replicas.items():
        if replica is None:
            yield replica_label(name), "not responding: the replica is starting, or its node is unreachable"
        elif replica.process == NOT_PARTICIPATING:
            yield replica_label(name), f"not participating: {replica.trouble}"
        elif replica.trouble:
            yield replica_label(name), replica.trouble


def _work_warnings(status: Status) -> Iterator[tuple[str, str]]:
    for receiver, count, error in status.messages.receivers:
        if error:
            yield "waiting", f"{count:,} for '{receiver}'; {error}"
    for failure in *status.tasks.failures, *status.messages.failures:
        yield "failed", failure
    for method, reason in status.nondeterministic.items():
        yield "method", f"{method} {reason}; its calls copy the state (see @rayrdma.step)"
    for method, size in status.copied_bytes.items():
        yield "slow", describe_copying(method, size)
