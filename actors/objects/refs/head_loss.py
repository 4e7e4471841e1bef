"""ObjectRefs that an actor on another machine has to answer.

Ray repeats such a call until its head says that the actor is dead. Without a head nobody says so, and `ray.get` would
wait until Ray ends the process. So these calls are cancelled when the head is lost, and the log says why.
One that was sent to a machine which has fallen silent ends only when its connection does, as that of any actor.
"""

from __future__ import annotations

import threading
import time

import ray

from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.ray_support.head import LOOK, Head, HeadLost, head
from rayrdma.actors.ray_support.nodes import connection


class FarAnswers:
    """Those of this process. The last ones are kept until its next call."""

    def __init__(self) -> None:
        self.forked()
        forks.tell(self)

    def forked(self) -> None:
        """Nothing is under way."""
        self._turn = threading.RLock()
        self._answers: list[ray.ObjectRef] = []
        self._connection: tuple[str, str] | None = None  # to Ray, that the calls went by
        self._look_at = 0

    def add(self, answer: ray.ObjectRef, by: tuple[str, str] | None) -> None:
        """Cancel a call that went by this connection, if the head is lost before its answer comes."""
        with self._turn:
            if self._connection != by:
                self._connection, self._answers = by, []
                threading.Thread(target=self._run, args=(by, head()), name="head", daemon=True).start()
            elif len(self._answers) > self._look_at:
                self._answers = ray.wait(self._answers, num_returns=len(self._answers), timeout=0, fetch_local=False)[1]
                self._look_at = 2 * len(self._answers)
            self._answers.append(answer)

    def _run(self, by: tuple[str, str] | None, its: Head) -> None:
        while ray.is_initialized() and self._connection == by:
            with background_failures.attempt("", "check of Ray's head"):  # it belongs to no actor, so it is only logged
                self._check(by, its)
            time.sleep(LOOK)

    def _check(self, by: tuple[str, str] | None, its: Head) -> None:
        try:
            its.check()  # which does not use Ray: another thread may shut that down
        except HeadLost:
            with self._turn:
                answers, self._answers = self._answers if connection() == by else [], []
            for answer in answers:
                ray.cancel(answer, recursive=False)


far_answers = FarAnswers()
