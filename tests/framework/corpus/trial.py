"""The property that every kind must have, on the simulated world and on Ray."""

import itertools
import threading
import time

import rayrdma
from rayrdma.framework.core.coroutines.protocol import CallCancelled
from rayrdma.framework.core.executor.auditor import StateDiverged
from rayrdma.model.errors import EnvironmentProblem

SINKS = ("file", "memory", "sqlite", "http", "rpc", "postgres", "redis", "s3")
TOKENS = itertools.count(1)
WARM_UP_CALLS = 30


def create(cls, size, storage_path, name="subject", **options):
    """Return a stored actor whose replicas are all running."""
    actor = rayrdma.replicated(cls).options(name=name, storage_path=str(storage_path), **options).remote(size)
    actor.visit(0)
    wait_until_whole(actor)
    assert not actor.status().nondeterministic, "a call that copies the state would hide the fault of another"
    return actor


def wait_until_whole(actor):
    deadline = time.monotonic() + 120
    while not (status := actor.status()).whole:
        assert time.monotonic() < deadline, status
        time.sleep(0.2)


def is_refusal(error):
    return "was not executed" in str(error) or "was refused" in str(error)


def sink_of(request, kind):
    """Return the place in which a kind has its effects, or None if it has none."""
    place = kind.partition("_")[0]
    return request.getfixturevalue(f"{place}_effects") if place in SINKS else None


class Trial:
    """Calls kinds of one actor, and remembers what was acknowledged.

    Attributes:
        refusals: the message with which each refused kind was refused.
    """

    def __init__(self, actor, request):
        self.actor, self.refusals = actor, {}
        self._request = request
        self._effects = []
        self._notes = []

    def call(self, kind, way=None):
        """Call a kind once, as a method or through ``way(kind, *args)``."""
        args = ()
        if (sink := sink_of(self._request, kind)) is not None:
            args = sink.address, next(TOKENS)
            self.actor.connect(kind, sink.address)
        try:
            getattr(self.actor, kind)(*args) if way is None else way(kind, *args)
        except (rayrdma.UsageError, CallCancelled) as error:
            # An async call that breaks a rule after an await is cancelled, with the refusal as the reason.
            assert isinstance(error, rayrdma.UsageError) or is_refusal(error)  # noqa: PT017
            self.refusals[kind] = str(error)
            allowed = (0, 1)  # a call may be refused after its effect
            self.check_notes()
        else:
            allowed = (1,)
            notes = self.actor.read_notes()
            self._notes += [(kind, note) for note in notes[len(self._notes) :]]
            self._compare(notes)
        if sink is not None:
            self._effects.append((kind, sink, args[1], allowed))

    def check_notes(self):
        self._compare(self.actor.read_notes())

    def _compare(self, notes):
        assert len(notes) == len(self._notes), f"{self._notes} was acknowledged, but the state has {notes}"
        changed = [(kind, was, now) for (kind, was), now in zip(self._notes, notes, strict=True) if was != now]
        assert not changed, f"these acknowledged values have changed: {changed}"

    def has_diverged(self):
        """Check the notes after a failure, and return whether the actor reports a differing replay instead."""
        try:
            self.check_notes()
        except StateDiverged:
            return True
        except EnvironmentProblem as error:  # a restore reports it in this way
            if "accept-replay" not in str(error):
                raise
            return True
        return False

    def check_effects(self):
        for _ in range(100):  # a thread that nobody awaits may be late
            if all(sink.count(token) >= min(allowed) for _, sink, token, allowed in self._effects):
                break
            threading.Event().wait(0.05)  # real time, also in a simulation
        counts = [(kind, sink.count(token), allowed) for kind, sink, token, allowed in self._effects]
        wrong = [(kind, count) for kind, count, allowed in counts if count not in allowed]
        assert not wrong, f"these calls did not have their effect exactly once: {wrong}"
