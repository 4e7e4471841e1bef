"""One thread's calls in quick succession, on every path to an actor. The checks require that they keep their order."""

from functools import partial

import cloudpickle
import ray
from ray.exceptions import GetTimeoutError, TaskCancelledError

from rayrdma.testing.world.ray_objects import SimulatedObjectRef
from tests.simulation.actors import variant

LENGTHS = 2, 3, 5, 8, 20, 60, 150, 400
"""The numbers of steps in a sequence. The longer ones fill the window of calls in flight."""
SHORT_LENGTHS = 2, 3, 5, 12
"""The lengths in a dense run, and for a ledger with a short tail, which takes a costly base every few commands."""
MAX_SHORT_TAIL = 100
MAX_OPERATIONS = 2_000
"""From this many operations on, a run has only short sequences, so that no seed takes much longer than the others."""
MAX_LENGTH_WITHOUT_HOOKS = 60
"""A call costs several times as much if its result passes through the relay."""


class CallSequence:
    """A random sequence of a `Caller`'s ``.remote()`` calls and blocking calls. It collects the references last."""

    def __init__(self, caller):
        self._caller, self._random, self._features = caller, caller.random, caller.features
        self._names = [caller.pick() for _ in range(self._random.choice([1, 1, 2]))]
        configuration = caller.configuration
        has_short_tail = configuration.max_tail <= MAX_SHORT_TAIL and any(map(configuration.waits, self._names))
        is_short = configuration.dense or has_short_tail or len(caller.history.operations) > MAX_OPERATIONS
        self._length = self._random.choice(SHORT_LENGTHS if is_short else LENGTHS)
        if not configuration.has_hooks:
            self._length = min(self._length, MAX_LENGTH_WITHOUT_HOOKS)
        self._source_share = min(0.5, 3 / self._length)
        self._pending = []

    def run(self):
        caller, rng = self._caller, self._random
        others = [self._read_remotely, self._read_remotely, caller.read, caller.write]
        if "references" in self._features:
            others += [self._write_with_reference, self._cancel]
        if "transactions" in self._features:
            others += [lambda name: caller.nested_call(), lambda name: caller.transaction()]
        if "slow" in self._features:
            others += [self._write_large]
        # Each sequence has only some kinds of steps, so that a blocking call does not drain every backlog.
        others = rng.sample(others, rng.randint(1, 3))
        other_share = min(0.6, rng.choice([2, 6]) / self._length)
        for _ in range(self._length):
            step = rng.choice(others) if rng.random() < other_share else self._write_remotely
            step(rng.choice(self._names))
        self._collect()

    def _submit(self, kind, name, submit):
        """Record a ``.remote()`` call. ``submit`` takes the handle and the operation's id, and makes the call."""
        handle = self._caller.handle(name)
        operation = self._caller.begin(kind, name)
        try:
            reference = submit(handle, operation.id)
        except Exception:
            with self._caller.history.completing(operation):
                raise
        else:
            operation.is_remote = True
            self._pending.append((operation, reference))

    def _write_remotely(self, name, *args):
        method = variant("append", self._caller.pick_source(name) if self._random.random() < self._source_share else "")
        self._submit("write", name, lambda handle, call: getattr(handle, method).remote(call, *args))

    def _read_remotely(self, name):
        self._submit("read", name, lambda handle, call: handle.head.remote())

    def _write_large(self, name):
        self._write_remotely(name, bytes(self._random.choice([3_000, 140_000])))

    def _write_with_reference(self, name):
        """Pass the reference of ``ray.put``, or of a task that has not finished yet."""
        if self._random.random() < 0.3:
            argument = ray.put(b"")
        else:
            argument = SimulatedObjectRef(self._caller.kernel, "a task")
            self._caller.kernel.call_later(self._caller.moment(), partial(argument.resolve, cloudpickle.dumps(b"")))
        self._write_remotely(name, argument)

    def _cancel(self, name):
        if self._pending:
            operation, reference = self._random.choice(self._pending[-4:])
            operation.expected += (TaskCancelledError,)
            ray.cancel(reference)

    def _collect(self):
        """Get the results, in any order, because that must not affect the order of the calls."""
        seconds, expected = self._caller.timeout()
        if self._random.random() < 0.3:
            self._pending.reverse()
        if self._pending and self._random.random() < 0.3:
            references = [reference for _, reference in self._pending]
            count = self._random.randint(1, len(references))
            ready, rest = ray.wait(references, num_returns=count, timeout=seconds)
            with self._caller.operation("wait"):
                assert len(ready) + len(rest) == len(references)
                assert len(ready) == count or (expected and len(ready) < count)
                for reference in ready:
                    assert not _is_unfinished(reference)
        for operation, reference in self._pending:
            operation.expected += expected
            with self._caller.history.completing(operation):
                operation.heads[operation.actors[0]] = ray.get(reference, timeout=seconds)


def _is_unfinished(reference):
    try:
        ray.get(reference, timeout=0)
    except Exception as error:
        return isinstance(error, GetTimeoutError)
    return False
