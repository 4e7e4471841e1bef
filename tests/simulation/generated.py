"""Generates actors from sources of nondeterminism, and checks their results against kills, restores and rollbacks.

The property: each acknowledged result stays true, or a call fails loudly. The only exception is a call that diverges in
the state alone, and whose replays before the next digest all run in one process: in a rollback, or in the only replica.
"""

import contextlib
import importlib
import random
import sys
from dataclasses import dataclass
from functools import partial

import rayrdma
from rayrdma.testing import SimulatedCluster
from tests.simulation.checks import require
from tests.simulation.history import reports_divergence

FROM_THE_LOG = {
    "time": "time.time()",
    "monotonic": "monotonic_ns()",
    "datetime": "datetime.now().isoformat()",
    "random": "random.random()",
    "uuid": "uuid.uuid4().hex",
    "secrets": "secrets.token_hex(4)",
    "duration": "time.perf_counter_ns()",
}
FLAGGED = {"file": "Path(self.path).read_text()", "id": "id(self.entries)", "pop": "self.waiting.pop()"}
SOURCES = (
    FROM_THE_LOG
    | FLAGGED
    | {
        "set order": "next(map(set.pop, [self.waiting]))",
        "hash": "hash(self)",
        "pid": "simulated.os.getpid()",
        "perf_counter": "simulated.time.perf_counter_ns()",
        "global": "next(CACHED_COUNTER)",
    }
)
"""An expression for each source. The leader's hook sees none of the last five."""
USES = "result", "state", "both"
HOSTS = "alone", "atomic", "pooled", "pooled atomic"
LARGE_PADDING_BYTES = 100_000
"""A state of this size gets its digests from audits, and not with each call."""
SETTLE_S = 2.5
"""The time in which a digest is logged and stored, an idle follower checks it, and the leader repairs the follower."""

FAILURES = "settle", *["roll_back"] * 8
"""The steps after which a failing call usually gets no savepoint, so that its rollback must replay earlier calls."""

MODULE = """
import itertools, random, secrets, time, uuid
from datetime import datetime
from pathlib import Path
from time import monotonic_ns

import rayrdma
from rayrdma.framework.replica import clock as simulated

CACHED_COUNTER = itertools.count(1)


class Generated:
    def __init__(self, path, padding):
        self.path, self.padding, self.entries = path, bytes(padding), []
        self.waiting = {{37 * number for number in range(1, 60)}}

    def fail(self):
        self.entries.append(("failed", None))
        raise KeyError("on purpose")

    @rayrdma.read
    def get(self):
        return self.entries
{methods}
"""
METHOD = """
    {decorator}
    def {name}(self, call, draws):
        value = {expression} if draws else 0
        self.entries.append((call, {kept}))
        return {returned}
"""


@dataclass(frozen=True)
class Method:
    """A generated method. ``use`` says whether its source's value goes into the result, the state, or both."""

    source: str
    use: str
    declared: bool = False

    @property
    def name(self):
        return f"{self.source}_{self.use}{'_declared' * self.declared}".replace(" ", "_")

    @property
    def may_diverge(self):
        """Whether a replay may differ. A flagged call is not replayed."""
        return not (self.declared or self.source in FROM_THE_LOG or self.source in FLAGGED)

    def text(self):
        return METHOD.format(
            decorator="@rayrdma.by_state" * self.declared,
            name=self.name,
            expression=SOURCES[self.source],
            kept="None" if self.use == "result" else "value",
            returned="None" if self.use == "state" else "value",
        )


@dataclass(frozen=True)
class Program:
    """An actor, and the steps to take with it.

    Attributes:
        steps: each is the name of a method of `_Run`, or a call as a pair of a `Method` and whether it uses its source.
            A call that does not is deterministic, and so gets the method past its trial.
    """

    steps: tuple
    host: str = "alone"
    replicas: int = 3
    verify: bool = False
    padding: int = 0


def past_its_trials(method):
    """Return calls of which only the last uses the method's source. It gets no trial, savepoint or early digest."""
    return *[(method, False)] * 5, (method, True)


def generate(seed):
    """Return the program of a seed."""
    rng = random.Random(f"program {seed}")
    weights = [1 if source in FROM_THE_LOG else 3 for source in SOURCES]
    sources = rng.choices([*SOURCES], weights, k=rng.randint(1, 3))
    methods = [Method(source, rng.choice(USES), rng.random() < 0.2) for source in sources]
    host = rng.choice(HOSTS)
    others = ["kill", "kill", "restore", "snapshot", "settle", "settle", *["roll_back"] * 3 * (host != "alone")]
    steps = [*FAILURES] if host != "alone" and rng.random() < 0.7 else []
    steps += [(method, False) for method in methods for _ in range(rng.choice([0, 2, 5]))]
    for _ in range(4):
        steps += [(rng.choice(methods), rng.random() < 0.8) for _ in range(rng.randint(1, 3))]
        steps += ["read"] * (rng.random() < 0.7) + rng.sample(others, rng.randint(1, 2))
    replicas = 3 if "pooled" in host else rng.choice([1, 3])
    return Program((*steps,), host, replicas, rng.random() < 0.3, rng.choice([0, LARGE_PADDING_BYTES]))


def check(program, directory, seed=0):
    """Run a program, and raise `Violation` if it breaks the property. Return the loud error that ended it, if any."""
    methods = dict.fromkeys(step[0] for step in program.steps if isinstance(step, tuple))
    (directory / "generated_actor.py").write_text(MODULE.format(methods="".join(each.text() for each in methods)))
    with _imported(directory, "generated_actor") as module, SimulatedCluster(seed) as cluster:
        run = _Run(program, cluster, module.Generated, directory / "input")
        try:
            for step in *program.steps, "read":
                run.call(*step) if isinstance(step, tuple) else getattr(run, step)()
        except rayrdma.EnvironmentProblem as error:
            is_allowed = reports_divergence(error) and run.may_fail
            require(is_allowed, "a call failed although no divergent call was lost", program, repr(error))
            return error
        except rayrdma.UsageError as error:
            require("different states" not in str(error), "the replicas differ unnoticed", program, repr(error))
            raise
    return None


@contextlib.contextmanager
def _imported(directory, name):
    sys.path.insert(0, str(directory))
    importlib.invalidate_caches()
    try:
        yield importlib.import_module(name)
    finally:
        sys.path.remove(str(directory))
        sys.modules.pop(name, None)


class _Run:
    """Takes a program's steps, and keeps a model of what callers know.

    Attributes:
        known: the value of each acknowledged call's entry. It is `...` until a result or a read has shown it.
        unchecked: the method of each call that may have diverged, and that no follower or digest has covered for sure.
        is_fragile: whether a replay may differ even though the followers have had time to check every call.
        may_fail: whether the original execution of a call that may have diverged has been lost.
    """

    def __init__(self, program, cluster, cls, path):
        self.program, self.cluster, self.path = program, cluster, path
        self.known, self.unchecked, self.may_fail = {}, {}, False
        self.is_fragile = False
        self.pool = "pool" if "pooled" in program.host else None
        size = {} if program.replicas == 3 else {"replicas": 1, "machines": 1}
        actor_class = rayrdma.replicated(pool=self.pool, atomic="atomic" in program.host, verify=program.verify, **size)
        self.actor = actor_class(cls).options(name="actor").remote(str(path), program.padding)

    def call(self, method, draws):
        number = len(self.known)
        self.path.write_text(f"input {number}")
        result = getattr(self.actor, method.name)(number, draws)
        self.path.write_text("changed")
        self.known[number] = {"result": None, "state": ..., "both": result}[method.use]
        # A follower may reproduce these by coincidence, while a later replay from a snapshot does not.
        self.is_fragile |= draws and method.may_diverge and method.source in ("set order", "global")
        if draws and method.may_diverge and not self.program.verify:
            self.unchecked[number] = method
            self.is_fragile |= self.program.replicas == 1

    def read(self):
        entries = self.actor.get()
        require([call for call, _ in entries] == [*self.known], "a call is lost or repeated", self.program, entries)
        for call, value in entries:
            is_true = self.known[call] in (..., value)
            require(is_true, "an acknowledged result has silently changed", self.program, call, self.known, entries)
            self.known[call] = value

    def settle(self):
        self.actor.status()  # a restore has no leader to check its calls before this returns
        self.cluster.advance(SETTLE_S)
        self.unchecked = {}

    def _lose_execution(self):
        self.may_fail |= bool(self.unchecked) or self.is_fragile

    def kill(self):
        self._lose_execution()
        self.cluster.kill_leader(self.actor)

    def restore(self):
        self._lose_execution()
        self.cluster.restart()

    def roll_back(self):
        """Make a call fail, so that the actor's earlier calls are replayed from a checkpoint."""
        self._lose_execution()
        with contextlib.suppress(KeyError):
            self.actor.fail() if "atomic" in self.program.host else rayrdma.transaction((self.actor.fail,))
            require(False, "a call did not raise", self.program)

    def roll_back_in_place(self):
        """Do the same, and require that the leader reproduces those calls, and so need not restart."""
        before = [replica.incarnation for _, replica in self.cluster._replicas]
        self.roll_back()
        require(all(each.running for each in before), "a rollback has restarted a replica", self.program)

    def snapshot(self):
        """Make the leader take a snapshot on the log's memories, and store one."""

        def take(replica):
            replica.copy_committed(lambda state: state.take_snapshot())
            replica.incarnation.journaler.checkpoint()

        kernel = self.cluster._world.kernel
        self.read()
        for process, replica in [*self.cluster._replicas]:
            if replica.is_leader:
                fiber = kernel.spawn(process, partial(take, replica), "snapshot")
                kernel.wait((fiber.finished,), None, "a snapshot")
