"""The checks of a run's outcome, which need no trace, and the rule for which processes had to decide."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from rayrdma.model.consensus import CONSENSUS
from rayrdma.model.finishing import RETURNED
from rayrdma.model.tasks import Shortfall

from .observation import Check, Observation, Violation

OUTCOME = CONSENSUS
"""The built-in checks that read only the decisions."""


def needs_trace(check: Check) -> bool:
    """Return whether a check may read the trace. One that does not can say so with ``reads_only_outcome``."""
    return check not in OUTCOME and not hasattr(check, "reads_only_outcome")


def termination(observation: Observation) -> Violation | None:
    """Check that every live process decides.

    No problem includes this check, because a run with more faults than the protocol tolerates is allowed to block.
    """
    for process, wait in blocked(observation).items():
        return Violation("termination", describe_blocked(process, wait))
    return None


def describe_blocked(process: int, wait: str) -> str:
    """Describe an entry of `Observation.undecided` as a violation."""
    return f"p{process} {wait}" if wait == RETURNED else f"p{process} never decides: it waits for ever ({wait})"


@dataclass(frozen=True)
class TerminatesIf:
    """The part of a problem that requires decisions only in the runs that meet a condition.

    Like `termination`, it makes a single run blocked, and is a violation only in a search.
    """

    __name__ = "termination"
    condition: Callable[[Observation], bool]

    def __call__(self, observation: Observation) -> Violation | None:
        return termination(observation)


def must_terminate(observation: Observation) -> bool:
    """Return whether the protocol's problem requires every live process to decide in this run."""
    return all(part.condition(observation) for part in observation.protocol.problem if isinstance(part, TerminatesIf))


def has_used_up_rounds(observation: Observation) -> bool:
    """Return whether a process waits because its implementation allows no more rounds, which shows nothing."""
    return any(isinstance(wait, Shortfall) and wait.is_limit for wait in observation.undecided.values())


def blocked(observation: Observation) -> Mapping[int, str]:
    """Return the processes that had to decide and did not, each with what it waits for."""
    return observation.undecided if observation.undecided and must_terminate(observation) else {}
