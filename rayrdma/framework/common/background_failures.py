"""Records the failures of background jobs, which have no caller to raise them to.

A job is named by a short phrase, such as ``"lease renewal"``, and belongs to one replicated actor, which is identified
by its actor id (`ActorSpec.origin`). A failure is logged when its cause first appears. It is listed by `failures`, and
therefore by the actor's status, until the job succeeds again.

Any thread may call these functions. They take no lock.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from rayrdma.model.errors import RayrdmaError
from rayrdma.process_state import per_process

MAX_CAUSE_CHARS = 300
MAX_CAUSES_PER_JOB = 16
"""How many distinct causes are remembered while a job keeps failing, so that alternating causes are logged once each.
"""

logger = logging.getLogger(__name__)

# The causes of each failing job, the latest last. Every update is a single dict operation, so no lock is needed, and a
# fork cannot leave one held.
_failing: dict[tuple[str, str], tuple[str, ...]] = per_process(dict)


def report(actor_id: str, job: str, error: BaseException) -> None:
    """Record that a job has failed, and log the error unless the job is already failing with the same cause."""
    cause, known = describe(error), _failing.get((actor_id, job), ())
    _failing[actor_id, job] = (*(other for other in known if other != cause), cause)[-MAX_CAUSES_PER_JOB:]
    if cause not in known:
        expected = isinstance(error, RayrdmaError | OSError) or type(error).__module__.startswith("ray.")
        logger.warning("%s failed: %s", job, cause, exc_info=None if expected else error)


def resolve(actor_id: str, job: str) -> None:
    """Record that a job has succeeded, which removes it from `failures`."""
    _failing.pop((actor_id, job), None)


def update(actor_id: str, job: str, error: BaseException | None) -> None:
    """Report an error, or resolve the job if ``error`` is None.

    Lower layers, which cannot import this package, receive this function as a callback.
    """
    if error is None:
        resolve(actor_id, job)
    else:
        report(actor_id, job, error)


@contextmanager
def attempt(actor_id: str, job: str) -> Iterator[None]:
    """Run one attempt of a job that will be retried. An exception is reported instead of raised."""
    try:
        yield
    except Exception as error:
        report(actor_id, job, error)
    else:
        resolve(actor_id, job)


def failures(actor_id: str) -> dict[str, str]:
    """Return the latest cause of each job of an actor that is failing in this process."""
    return {job: causes[-1] for (owner, job), causes in _failing.copy().items() if owner == actor_id}


def forget(actor_id: str) -> None:
    """Drop the failures of an actor that this process no longer serves."""
    for job in failures(actor_id):
        resolve(actor_id, job)


def describe(error: BaseException) -> str:
    """Return an error's message as one line, with the exception type in front unless it is a `RayrdmaError`."""
    text = " ".join(str(error).split())[:MAX_CAUSE_CHARS]
    if isinstance(error, RayrdmaError) and text:
        return text
    return f"{type(error).__name__}: {text}" if text else type(error).__name__
