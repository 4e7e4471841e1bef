"""The workload's replicated class: a ledger that records everything that happens to it.

Every method returns the ledger's *head*: the number of entries and a checksum of all of them. A head therefore says
where in the ledger's history a call took place, and the checks need no search.

Some methods have a *variant* for each source of nondeterminism, such as ``append_drawn``. It records a value from that
source first, so every later head depends on the value.

This module is shipped with the class, so it imports nothing else from the tests.
"""

import ast
import asyncio
import hashlib
import logging
import random
import time
import uuid
from collections import OrderedDict
from functools import partial
from types import FunctionType
from zlib import crc32

import numpy
import ray
from ray.exceptions import RayError

import rayrdma
from rayrdma.framework.replica import clock as simulated  # its `os` and `time` belong to the simulation

BUSY_S = 0.005
"""How long the source "timed" computes between two readings of the clock."""
TICKS = 3
"""A repeating timer cancels itself after this many occurrences."""
STARTS_LOGGER = "starts of calls"
"""Tasks and plain actors report each execution to this logger, which all processes of a simulation share."""
WORKFLOW_STEPS = ["started", "called", "locked", "unlocking", "finished"]
VERSION = None
"""The methods of `EditedLedger` have their own globals in each version of the class, in which this is its number."""


def extend(checksum, entry):
    """Return the checksum of a history with one more entry."""
    return crc32(repr(entry).encode(), checksum)


def _read_file():
    with open("/dev/zero", "rb") as file:
        return file.read(1), simulated.os.getpid()


def _time_a_computation():
    """Read the clock around a computation, whose duration only the leader's clock shows, and around a sleep."""
    started = time.time()
    simulated.time.sleep(BUSY_S)
    computed = time.monotonic()
    time.sleep(BUSY_S)
    return started, computed, time.time_ns() / 1e9


SOURCES = {
    "drawn": lambda: (time.time(), uuid.uuid4().hex, random.random()),
    "timed": _time_a_computation,
    "declared": lambda: simulated.os.getpid(),
    "effect": _read_file,
    "trial": lambda: simulated.time.perf_counter_ns(),
    "undeclared": lambda: simulated.os.getpid(),
}
"""The sources of nondeterminism. The log supplies the first two. The others need replication by state, because they
are declared, have an effect, differ in a trial, or differ only on a follower.
"""
LOGGED_SOURCES = "drawn", "timed"


def variant(method, source):
    """Return the name of a method's variant. Without a source, that is the method itself."""
    return f"{method}_{source}" if source else method


class Refused(Exception):
    """An exception that plain pickle can store but not load, because its arguments differ from those of its base."""

    def __init__(self, call, head):
        super().__init__(f"call {call} was refused")
        self.head = head


def serve(call, senders_head, seconds):
    """Report an execution, and return a value that no other execution of the call returns."""
    logging.getLogger(STARTS_LOGGER).warning("", call, tuple(senders_head), simulated.os.getpid())
    simulated.time.sleep(seconds)
    return simulated.os.getpid()


TASKS = {"task": ray.remote(serve), "task without retries": ray.remote(max_retries=0)(serve)}


@ray.remote
class Server:
    def serve(self, *args):
        return serve(*args)


def _outcome(reference):
    """Return a call's value, or the name of its error."""
    try:
        return ray.get(reference)
    except RayError as error:
        return type(error).__name__


class Ledger:
    """An append-only list of entries. Each entry is a kind, the id of the call that caused it, and details.

    The entries are kept as text, so that the cost of a digest or a copy hardly grows during a run.
    """

    def __init__(self):
        self.text, self.length, self.checksum = "", 0, 0
        self.timers, self.ticks, self.kept = {}, {}, None
        self.array, self.array_value = numpy.zeros(1, int), 0
        self.references = {}

    def _record(self, *entry):
        self.text += f"{entry!r},"
        self.length += 1
        self.checksum = extend(self.checksum, entry)
        return self.head()

    @rayrdma.read
    def head(self):
        return self.length, self.checksum

    @rayrdma.read
    def history(self):
        return ast.literal_eval(f"[{self.text}]")

    @rayrdma.read
    def class_version(self):
        return self.version

    def append(self, call, padding=b""):
        return self._record("call", call, rayrdma.now())  # the time reveals an execution that was never committed

    def append_slowly(self, call, seconds):
        time.sleep(seconds)
        return self.append(call)

    def append_and_raise(self, call):
        raise Refused(call, self._record("call", call))

    def append_and_keep(self, call, size):
        """Also keep values that are awkward to pickle: an exception, a set and a cycle."""
        self.kept = [Refused(call, self.head()), {f"member {n}" for n in range(5)}, bytes(size)]
        self.kept.append(self.kept)
        return self._record("call", call)

    def append_array(self, call, value, array):
        """Also check an array that is filled with ``value``, and the previous one. Then change it and keep it."""
        assert (array == value).all()
        assert (self.array == self.array_value).all()
        array += 1
        self.array, self.array_value = array, value + 1
        return self._record("call", call)

    def append_to_both(self, call, other, source=""):
        """Append here and to another ledger of the pool, which makes the call a transaction."""
        theirs = getattr(other, variant("append", source))(call)
        return self._record("call", call), theirs

    def send(self, call, name, handle, source=""):
        """Send the new head to the ledger ``name``, through its handle or else by its name."""
        receiver = rayrdma.get_actor(name) if handle is None else handle
        head = self._record("sent", call, name, handle is None, rayrdma.now())
        rayrdma.send(getattr(receiver, variant("receive", source)), call, head, then=partial(self.confirm, call))
        return head

    def receive(self, call, senders_head):
        return self._record("received", call, tuple(senders_head))

    def confirm(self, call, result):
        return self._record("confirmed", call, repr(result) if isinstance(result, Exception) else tuple(result))

    def call_out(self, call, target, seconds):
        """Pass the new head to one of `TASKS`, a `Server` or a ledger, and keep the reference."""
        head = self.append(call)
        callee = TASKS[target] if isinstance(target, str) else target.serve
        self.references[call] = callee.remote(call, head, seconds)
        return head

    def call_and_block(self, call, target, seconds):
        head = self.call_out(call, target, seconds)
        self._record("settled", call, _outcome(self.references[call]))
        return head

    def serve(self, call, senders_head, seconds):
        return self._record("served", call, tuple(senders_head))[0]

    @rayrdma.read
    def outcomes(self):
        """Return the outcome of each call by `call_out`; None if it is pending."""
        is_ready = {call: ray.wait([reference], timeout=0)[0] for call, reference in self.references.items()}
        return {call: _outcome(reference) if is_ready[call] else None for call, reference in self.references.items()}

    def schedule(self, call, after, count):
        """Start ``count`` timers that are due at the same time. Each one cancels the next when it fires."""
        for number in range(count):
            self.timers[call, number] = self._start_timer((call, number), after)
        return self._record("scheduled", call, rayrdma.now(), after, count)

    def schedule_ring(self, call, after, source):
        self.timers[call, 0] = rayrdma.send(getattr(self, variant("ring", source)), call, after=after)
        return self._record("scheduled", call, rayrdma.now(), after, 1)

    def ring(self, call):
        self._fire((call, 0))

    def _send_later(self, after, *args):
        return rayrdma.send(self.fire, *args, after=after)

    def _fire(self, timer):
        call, number = timer
        self._record("fired", call, number, rayrdma.now())
        if (call, number + 1) in self.timers:
            self._cancel((call, number + 1))

    def repeat(self, call, every):
        self.timers[call, 0], self.ticks[call] = rayrdma.send(self.tick, call, every=every), 0
        return self._record("repeating", call, rayrdma.now(), every)

    def tick(self, call):
        self._record("fired", call, 0, rayrdma.now())
        self.ticks[call] += 1
        if self.ticks[call] == TICKS:
            self._cancel((call, 0))

    def cancel_latest(self, call):
        if self.timers:
            self._cancel(next(reversed(self.timers)))
        return self._record("call", call)

    def _cancel(self, timer):
        self._record("cancelled", *timer, rayrdma.cancel(self.timers.pop(timer)))


def _add_variant(method, source):
    def call_after_drawing(self, call, *args):
        self._record("value", call, source, SOURCES[source]())
        return getattr(self, method)(call, *args)

    call_after_drawing.__name__ = name = variant(method, source)
    setattr(Ledger, name, rayrdma.by_state(call_after_drawing) if source == "declared" else call_after_drawing)


for _method in "append", "append_and_raise", "send", "receive", "ring":
    for _source in SOURCES:
        _add_variant(_method, _source)


async def _sleep_as_blocker(seconds):
    checksum = hashlib.sha256()
    await asyncio.sleep(seconds)
    return checksum.digest()


class WaitingLedger(Ledger):
    """A ledger with async methods. Each of their calls ends with one entry, which says how it has ended."""

    def __init__(self):
        super().__init__()
        self.gate, self.openings, self.tasks = asyncio.Event(), 0, set()
        self.lock = asyncio.Lock()
        self.opener = asyncio.create_task(self._open_periodically())

    async def _open_periodically(self):
        while True:
            self.openings += 1
            await asyncio.sleep(0.7)
            self.gate.set()
            self.gate.clear()

    async def _wait(self, call, awaitable, *details):
        try:
            await awaitable
        except asyncio.CancelledError:
            self._record("gave up", call)
            raise
        return self._record("resumed", call, *details)

    async def pass_gate(self, call, seconds):
        """Wait without a change before that, so that snapshots need no tail."""
        return await self._wait(call, asyncio.wait_for(self.gate.wait(), 100 + seconds))

    async def hang(self, call, seconds):
        return await self._wait(call, asyncio.Event().wait())

    async def append_and_wait(self, call, seconds):
        """Keep a value from before the wait in a local variable, so that snapshots need a tail."""
        position, _ = self._record("call", call)
        return await self._wait(call, asyncio.sleep(seconds), position)

    async def iterate_and_wait(self, call, seconds):
        """Also keep an iterator that a pickle would detach from its dict."""
        position, _ = self._record("call", call)
        table = OrderedDict({call: None})
        values = iter(table.values())
        try:
            await asyncio.sleep(seconds)
        except asyncio.CancelledError:
            self._record("gave up", call)
            raise
        table[call] = position
        return self._record("resumed", call, *values)

    async def hash_and_wait(self, call, seconds):
        """Also keep a value that cannot be copied, which makes the call a blocker."""
        position, _ = self._record("call", call)
        return await self._wait(call, _sleep_as_blocker(seconds), position)

    async def call_and_await(self, call, target, seconds):
        head = self.call_out(call, target, seconds)
        await asyncio.gather(self.references[call], return_exceptions=True)
        self._record("settled", call, _outcome(self.references[call]))
        return head

    async def serve(self, call, senders_head, seconds):
        position = super().serve(call, senders_head, seconds)
        await asyncio.sleep(seconds)
        return position

    def _start(self, coroutine):
        self.tasks.add(task := asyncio.create_task(coroutine))
        task.add_done_callback(self.tasks.discard)
        return self.head()

    def spawn(self, call, seconds):
        self._start(self._wake_later(call, seconds))
        return self._record("call", call)

    async def _wake_later(self, call, seconds):
        await self._wait(call, asyncio.sleep(seconds))

    def start_blocker(self, call, target, seconds):
        return self._start(self._act_and_hash(call, target, seconds))

    def start_blocker_effect(self, call, target, seconds):
        return self._start(self._act_and_hash(call, None, seconds))

    async def _act_and_hash(self, call, target, seconds):
        """Call the target, or have an effect if there is none. Then become a blocker, for longer than a drain."""
        position, _ = self.append_effect(call) if target is None else self.call_out(call, target, seconds)
        await asyncio.sleep(0.01)  # the state must be copyable after the effect
        await self._wait(call, _sleep_as_blocker(5.0), position)


class EditedLedger:
    """The methods that upgrades edit while they wait. `ledger_class` replaces the literal "EDITION" in their code."""

    def _record_step(self, call, name, edition, version):
        self._record("step", call, name, edition, version, "EDITION", self.version)

    async def run_workflow(self, call, target, seconds):
        """Wait for an outside call, for a lock, with the lock, and after it."""
        head = self.call_out(call, target, seconds)
        self._record_step(call, "started", "EDITION", VERSION)
        try:
            await asyncio.gather(self.references[call], return_exceptions=True)
            self._record("settled", call, _outcome(self.references[call]))
            self._record_step(call, "called", "EDITION", VERSION)
            async with self.lock:
                self._record_step(call, "locked", "EDITION", VERSION)
                await asyncio.sleep(seconds / 2)
                self._record_step(call, "unlocking", "EDITION", VERSION)
            await asyncio.sleep(3 * seconds)
        finally:
            self._record_step(call, "finished", "EDITION", VERSION)
        return head

    def start_workflow(self, call, target, seconds):
        return self._start(self.run_workflow(call, target, seconds))

    def start_nap(self, call, seconds):
        self._record_step(call, "started", "EDITION", VERSION)
        self._start(self._nap(call, seconds))
        return self._record("call", call)

    async def _nap(self, call, seconds):
        """Wait without a change before that, so that a snapshot or an upgrade could run the task again."""
        await asyncio.sleep(seconds)
        self._record_step(call, "finished", "EDITION", VERSION)

    async def _open_periodically(self):
        while True:
            self.openings += 1
            await asyncio.sleep(0.7)
            self._open_gate("EDITION")

    def _open_gate(self, edition):
        if edition != edition_of(self.version):
            self._record("outdated", None, edition, self.version)
        self.gate.set()
        self.gate.clear()


def edition_of(version):
    """Return a number that is equal for the versions that have the same code."""
    return version // 2


def _add_edited_methods(cls):
    """Give a class the methods of `EditedLedger`, as if its own version of a script had defined them."""
    namespace = globals() | {"VERSION": cls.version}
    for name, method in vars(EditedLedger).items():
        if isinstance(method, FunctionType):
            constants = [edition_of(cls.version) if each == "EDITION" else each for each in method.__code__.co_consts]
            code = method.__code__.replace(co_consts=tuple(constants), co_qualname=f"{cls.__qualname__}.{name}")
            setattr(cls, name, FunctionType(code, namespace))


def ledger_class(number, waits=False, has_workflows=False, mixins=()):
    """Return version ``number`` of the ledger's class. If it ``waits``, it is a `WaitingLedger`.

    Versions 0 and 1 differ only in a captured value, as do 2 and 3, and so on. From one such pair to the next, the
    signature of the timers' method changes, so that upgrade must be refused while a timer waits. If a waiting
    ledger ``has_workflows``, that upgrade also edits the methods of `EditedLedger`.
    """
    base = WaitingLedger if waits else Ledger
    if edition_of(number) % 2:

        class Versioned(base, *mixins):
            version = number

            def _start_timer(self, timer, after):
                return self._send_later(after, *timer)

            def fire(self, call, index):
                self._fire((call, index))

    else:

        class Versioned(base, *mixins):
            version = number

            def _start_timer(self, timer, after):
                return self._send_later(after, timer)

            def fire(self, timer):
                self._fire(tuple(timer))

    if waits and has_workflows:
        _add_edited_methods(Versioned)
    return Versioned
