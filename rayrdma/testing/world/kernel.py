"""The scheduler of a simulation: virtual time, nodes, processes and their threads.

All simulated threads (*fibers*) are greenlets on one real thread. A fiber runs until it blocks or reaches a
checkpoint, and the seed chooses which ready fiber runs next. Time jumps to the next timer when no fiber is ready.
"""

from __future__ import annotations

import contextlib
import heapq
import math
import random
import zlib
from asyncio import _enter_task, _get_running_loop, _leave_task, _set_running_loop, current_task
from collections.abc import Callable, Sequence
from itertools import count
from threading import get_ident
from typing import Any, Protocol

from greenlet import GreenletExit, getcurrent, greenlet

from rayrdma.framework.core.state_machine.events import get_hook, set_hook
from rayrdma.model.errors import UsageError

CLOCK_READ_NS = 1_000
"""Reading a clock takes this long, so that a loop that polls the clock ends."""
TIME_SLICE_NS = 1_000_000
"""A fiber that has run this long without blocking is preempted at its next checkpoint."""
MAX_STALL_S = 0.03
"""The longest time for which a preempted fiber stays off the CPU."""
FIRST_PID, FIRST_DESCRIPTOR = 5_000_000, 1 << 24
"""Simulated pids and descriptors lie above the real ones, so that a real system call rejects them."""
MAX_UNWIND_ATTEMPTS = 20

END_OF_SLEEP = "the end of a sleep"
ENDED = "this simulated cluster has ended; use its actors and handles only inside its `with` block"
FOREIGN_THREAD = "a simulated cluster runs on one thread; use cluster.run(...) instead of starting threads"


class Descriptor(Protocol):
    """A simulated open file, such as a socket."""

    def close(self) -> None:
        """Release the file. This must neither block nor depend on the current process."""


class Node:
    """A simulated host.

    Attributes:
        address: the IP address, from a range that is reserved for documentation.
        boot_ns: the virtual time at which the node's monotonic clock read zero.
        wall_offset_ns: how far the node's wall clock is ahead of the true time.
    """

    def __init__(self, index: int, boot_ns: int) -> None:
        self.index, self.boot_ns = index, boot_ns
        self.address = f"192.0.2.{index + 1}"
        self.wall_offset_ns = 0
        self.up = True

    def __repr__(self) -> str:
        return f"node {self.index}"


class Process:
    """A simulated process.

    Attributes:
        main: the first fiber. The process outlives its fibers, and ends only through `Kernel.kill`.
        state: per-process data of the world's parts, each under a key of its own.
        on_exit: callbacks that run when the process dies. They must not block.
        max_cpu_wait_s: for how long a ready fiber may have to wait for a CPU, as beside a busy program.
    """

    def __init__(self, pid: int, node: Node, name: str, environ: dict[str, str]) -> None:
        self.pid, self.node, self.name, self.environ = pid, node, name, environ
        self.alive, self.paused = True, False
        self.max_cpu_wait_s = 0.0
        self.main: Fiber | None = None
        self.fibers: dict[Fiber, None] = {}
        self.state: dict[object, Any] = {}
        self.on_exit: list[Callable[[], object]] = []
        self.descriptors: dict[int, None] = {}
        self.deferred: list[Fiber] = []  # fibers that became ready while the process was paused

    def __repr__(self) -> str:
        return f"{self.name} (pid {self.pid}, {self.node})"


class WaitQueue:
    """The fibers that wait for one condition. A woken fiber must check the condition again."""

    __slots__ = ("fibers",)

    def __init__(self) -> None:
        self.fibers: dict[Fiber, None] = {}

    def wake_all(self) -> None:
        """Make every waiting fiber ready. This does not switch to any of them."""
        for fiber in self.fibers:
            fiber.wake()


class Timer:
    """A pending callback of `Kernel.call_later`.

    Attributes:
        fiber: the fiber whose timeout this is, if any.
        is_poll: whether the callback only repeats a check, so that it may run late in an idle cluster.
    """

    __slots__ = ("callback", "delay_s", "fiber", "is_poll")

    def __init__(self, callback: Callable[[], object], delay_s: float, fiber: Fiber | None) -> None:
        self.callback: Callable[[], object] | None = callback
        self.delay_s, self.fiber, self.is_poll = delay_s, fiber, False

    def cancel(self) -> None:
        self.callback = None


class Fiber:
    """A simulated thread.

    Attributes:
        waits_for: what the fiber is blocked on, in words.
        finished: wakes when the fiber's function has returned or raised.
        cpu_wait_ns: the total time for which the fiber was ready, but `Process.max_cpu_wait_s` kept it from running.
        state: per-thread data of the world's parts, each under a key of its own.
    """

    def __init__(self, kernel: Kernel, process: Process, name: str, ident: int) -> None:
        self.kernel, self.process, self.name, self.ident = kernel, process, name, ident
        self.greenlet: Any = None
        self.blocked = self.done = self.timed_out = False
        self.waits_for = ""
        self.cpu_wait_ns = 0
        self.has_waited_for_cpu = False  # since it last ran
        self.interruption: BaseException | None = None
        self.finished = WaitQueue()
        self.state: dict[object, Any] = {}
        process.fibers[self] = None
        process.main = process.main or self

    @property
    def is_running(self) -> bool:
        """Whether the caller is this fiber, and not another one or a timer's callback."""
        return getcurrent() is self.greenlet

    def wake(self) -> None:
        """Make the fiber ready if it is blocked."""
        if self.blocked:
            self.blocked = False
            self.kernel.ready.append(self)

    def time_out(self) -> None:
        """Wake the fiber because its timeout has elapsed, unless it is ready already."""
        self.timed_out = self.blocked
        self.wake()

    def __repr__(self) -> str:
        return f"thread {self.name!r} of {self.process}"


class Kernel:
    """The clock and the scheduler. The code that creates the kernel becomes the fiber `main`, on node 0.

    Attributes:
        random: the source of every choice. Draw from it only in an order that the seed determines.
        preemption: the probability that a checkpoint switches to another ready fiber.
        stalls: the probability that a checkpoint keeps its fiber off the CPU for up to `MAX_STALL_S`.
        current: the running fiber. In a timer's callback it is whichever fiber ran last.
        processes: the processes that are alive, by pid.
        on_switch: callbacks that receive the next process before one of its fibers takes over from another process.
        on_thread_switch: if set, receives the running fiber and the next one before that takes over.
        crashes: the exceptions that ended a fiber or a timer's callback, with its name.
        aborted: whether a real signal has raised in the simulated code, whose state is then arbitrary.
        digest: a checksum of the schedule so far. Two runs that replay each other have equal digests.
        log: if set, receives each line of `trace`.
    """

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.now_ns = 0
        self.preemption, self.stalls = self.random.choice((0.01, 0.05, 0.3)), 0.0
        self.nodes: list[Node] = []
        self.processes: dict[int, Process] = {}
        self.descriptors: dict[int, tuple[Descriptor, Process]] = {}
        self.ready: list[Fiber] = []
        self.on_switch: list[Callable[[Process], object]] = []
        self.on_thread_switch: Callable[[Fiber, Fiber], object] | None = None
        self.crashes: list[tuple[str, BaseException]] = []
        self.digest = self.switches = 0
        self.log: Callable[[str], object] | None = None
        self.closed = self.aborted = False
        self._timers: list[tuple[int, int, Timer]] = []
        self._numbers, self._pids, self._descriptor_numbers = count(1), count(FIRST_PID), count(FIRST_DESCRIPTOR)
        self._unfinished: dict[Fiber, None] = {}  # includes those of dead processes, which unwind only in close()
        self._slice_ends_ns = TIME_SLICE_NS
        self._unwinding = False
        self.real_thread = get_ident()
        self._hub = greenlet(self._schedule)
        self.main = self.current = Fiber(self, self.spawn_process(self.add_node(), "driver"), "main", 0)
        self.main.greenlet = getcurrent()

    @property
    def now(self) -> float:
        """The virtual seconds since the simulation began."""
        return self.now_ns / 1e9

    @property
    def process(self) -> Process:
        """The process of the running fiber."""
        return self.current.process

    def read_clock(self) -> int:
        """Return the virtual time in nanoseconds, and charge the time that reading a clock takes."""
        if get_ident() != self.real_thread:
            raise UsageError(FOREIGN_THREAD)
        self.now_ns += CLOCK_READ_NS
        return self.now_ns

    def trace(self, text: str) -> None:
        """Record an event in the digest, and in the log if there is one."""
        self.digest = zlib.crc32(text.encode(), self.digest)
        if self.log is not None:
            self.log(f"{self.now:11.6f} {text}")

    def add_node(self) -> Node:
        """Return a new node that has been up for a while."""
        self.nodes.append(node := Node(len(self.nodes), self.now_ns - self.random.randrange(10**11, 10**14)))
        return node

    def spawn_process(self, node: Node, name: str, environ: dict[str, str] | None = None) -> Process:
        """Return a new process without fibers."""
        process = Process(next(self._pids), node, name, dict(environ or {}))
        self.processes[process.pid] = process
        self.trace(f"start {process}")
        return process

    def spawn(self, process: Process, function: Callable[[], object], name: str) -> Fiber:
        """Start a fiber that calls `function`. The caller keeps running."""
        fiber = Fiber(self, process, name, next(self._numbers))
        fiber.greenlet = greenlet(lambda *_: self._run(fiber, function), self._hub)
        self._unfinished[fiber] = None
        self.ready.append(fiber)
        return fiber

    def kill(self, process: Process) -> None:
        """End a process as SIGKILL does: none of its code runs again. A fiber that kills its process never returns."""
        if process.alive:
            process.alive = False
            del self.processes[process.pid]
            self.trace(f"kill {process}")
            for number in list(process.descriptors):
                self.close_descriptor(number)
            while process.on_exit:
                process.on_exit.pop(0)()
        if not self.current.process.alive and getcurrent() is self.current.greenlet:
            self._switch_to_hub()

    def pause(self, process: Process) -> None:
        """Stop scheduling a process, as SIGSTOP does."""
        process.paused = True
        self.trace(f"pause {process}")

    def resume(self, process: Process) -> None:
        """Undo `pause`."""
        process.paused = False
        self.ready += process.deferred
        process.deferred.clear()
        self.trace(f"resume {process}")

    def interrupt(self, fiber: Fiber, error: BaseException) -> None:
        """Raise `error` in a fiber when it next runs, as a signal handler would."""
        fiber.interruption = error
        fiber.wake()

    def open_descriptor(self, descriptor: Descriptor, process: Process | None = None) -> int:
        """Return a number for a file that `process`, by default the current one, owns. Numbers are never reused."""
        number, owner = next(self._descriptor_numbers), process or self.current.process
        self.descriptors[number] = descriptor, owner
        owner.descriptors[number] = None
        return number

    def close_descriptor(self, number: int) -> None:
        """Close the file with this number, unless it is closed already."""
        if (entry := self.descriptors.pop(number, None)) is not None:
            del entry[1].descriptors[number]
            entry[0].close()

    def call_later(self, delay_s: float, callback: Callable[[], object], fiber: Fiber | None = None) -> Timer:
        """Call `callback` after a delay, between two fibers. It must not block, and survives the caller's process."""
        timer = Timer(callback, delay_s, fiber)
        due_ns = self.now_ns + math.ceil(delay_s * 1e9) if delay_s > 0 else self.now_ns
        heapq.heappush(self._timers, (due_ns, next(self._numbers), timer))
        return timer

    def pending_timers(self) -> list[tuple[int, Timer]]:
        """Return the timers that have not been cancelled, each with the time at which it is due, in no order."""
        return [(due_ns, timer) for due_ns, _, timer in self._timers if timer.callback is not None]

    def wait(self, queues: Sequence[WaitQueue], timeout_s: float | None, waits_for: str) -> bool:
        """Block until one of the queues wakes, and return True; or until the timeout elapses, and return False."""
        fiber = self.current
        timer = None
        if timeout_s is not None and timeout_s != math.inf:
            timer = self.call_later(timeout_s, fiber.time_out, fiber)
        for queue in queues:
            queue.fibers[fiber] = None
        fiber.blocked, fiber.timed_out, fiber.waits_for = True, False, waits_for
        if fiber.interruption is not None:
            fiber.wake()
        try:
            self._switch_to_hub()
        finally:
            fiber.blocked = False
            for queue in queues:
                queue.fibers.pop(fiber, None)
            if timer is not None:
                timer.callback = None
        return not fiber.timed_out

    def wait_until(self, ready: Callable[[], object], queue: WaitQueue, timeout_s: float | None, what: str) -> bool:
        """Block until `ready()` is true, checking it whenever `queue` wakes. Return False after a timeout."""
        deadline = math.inf if timeout_s is None else self.now + timeout_s
        while not ready():
            if self.now >= deadline or not self.wait((queue,), deadline - self.now, what):
                return bool(ready())
        return True

    def sleep(self, seconds: float) -> None:
        """Block for a virtual duration."""
        self.wait((), seconds, END_OF_SLEEP)

    def checkpoint(self) -> None:
        """Possibly let other fibers run. Every simulated system call that another thread can observe calls this."""
        if self.closed or getcurrent() is not self.current.greenlet:  # a finalizer may run in a timer's callback
            return
        draw = self.random.random()
        if draw < self.stalls:
            self.sleep(MAX_STALL_S * self.random.random() ** 4)
        elif (draw < self.preemption and self.ready) or self.now_ns > self._slice_ends_ns:
            self.ready.append(self.current)
            self._switch_to_hub()

    def close(self) -> None:
        """Unwind every fiber and close every descriptor. From now on, blocking raises an error."""
        self.closed = self._unwinding = True
        for _ in range(MAX_UNWIND_ATTEMPTS):  # a `finally` block may start another fiber
            for fiber in list(self._unfinished):
                self._make_current(fiber)
                fiber.greenlet.parent = getcurrent()
                fiber.greenlet.throw(GreenletExit)
                self._unfinished.pop(fiber, None)
        self._make_current(self.main)
        self._unwinding = False
        self._hub.throw(GreenletExit)
        for number in list(self.descriptors):
            self.close_descriptor(number)
        self._timers.clear()
        self.ready.clear()

    def release(self) -> None:
        """Free the processes' data. Caches keep a simulation's classes, and through their globals this kernel."""
        for process in self.processes.values():
            process.state.clear()
            process.on_exit.clear()
            process.fibers.clear()
        self.processes.clear()
        self.on_switch.clear()

    def _switch_to_hub(self) -> None:
        if self.closed:
            raise GreenletExit if self._unwinding else UsageError(ENDED)
        if get_ident() != self.real_thread:
            raise UsageError(FOREIGN_THREAD)
        fiber, loop = self.current, _get_running_loop()  # the running loop is kept per real thread
        hook = get_hook()  # and so is the hook that watches a method
        if loop is None and hook is None:
            self._hub.switch()
        else:
            task = None if loop is None else current_task(loop)  # from Python 3.14, that belongs to the thread too
            if loop is not None and task is not None:
                _leave_task(loop, task)
            _set_running_loop(None)
            if hook is not None:
                set_hook(None)
            try:
                self._hub.switch()
            finally:
                _set_running_loop(loop)
                if loop is not None and task is not None:
                    _enter_task(loop, task)
                if hook is not None:
                    set_hook(hook)
        if fiber.interruption is not None:
            error, fiber.interruption = fiber.interruption, None
            raise error

    def _run(self, fiber: Fiber, function: Callable[[], object]) -> None:
        try:
            with contextlib.suppress(GreenletExit, SystemExit):
                function()
        except BaseException as error:
            self._record_crash(repr(fiber), error)
        fiber.done = True
        del self._unfinished[fiber], fiber.process.fibers[fiber]
        fiber.finished.wake_all()
        fiber.state.clear()

    def _record_crash(self, name: str, error: BaseException) -> None:
        if isinstance(error, KeyboardInterrupt):  # a real Ctrl-C arrives in whichever fiber runs
            self.interrupt(self.main, error)
        elif not (self.closed or self.aborted):
            self.crashes.append((name, error))

    def _make_current(self, fiber: Fiber) -> None:
        previous, self.current = self.current, fiber
        if self.on_thread_switch is not None and fiber is not previous:
            self.on_thread_switch(previous, fiber)
        if fiber.process is not previous.process:
            for callback in self.on_switch:
                callback(fiber.process)

    def _schedule(self, *_: object) -> None:
        while True:
            try:
                self._step()
            except GreenletExit:
                return
            except BaseException as error:
                self._record_crash("a timer of the simulation", error)

    def _wait_for_cpu(self, fiber: Fiber) -> None:
        """Keep a ready fiber off the CPU for a while. As in Linux, the wait is accounted when it ends."""
        delay_s = self.random.uniform(0.5, 1.0) * fiber.process.max_cpu_wait_s

        def end() -> None:
            fiber.cpu_wait_ns += int(delay_s * 1e9)
            fiber.has_waited_for_cpu = True
            self.ready.append(fiber)

        self.call_later(delay_s, end)

    def _step(self) -> None:
        """Fire the timers that are due, then run one ready fiber until it stops."""
        timers, ready = self._timers, self.ready
        while timers and (not ready or timers[0][0] <= self.now_ns):
            due_ns, _, timer = heapq.heappop(timers)
            if timer.callback is not None:
                if due_ns > self.now_ns:
                    self.now_ns = due_ns
                timer.callback()
        if not ready:
            self.interrupt(self.main, UsageError(f"nothing can run: the test waits for {self.main.waits_for}"))
        fiber = ready.pop(int(self.random.random() * len(ready)) if len(ready) > 1 else 0)
        if fiber.process.alive and fiber.process.paused:
            fiber.process.deferred.append(fiber)
        elif fiber.process.max_cpu_wait_s and not fiber.has_waited_for_cpu:
            self._wait_for_cpu(fiber)
        elif fiber.process.alive:
            fiber.has_waited_for_cpu = False
            self._make_current(fiber)
            self.switches += 1
            self.digest = (self.digest * 31 + fiber.ident + self.now_ns) & 0xFFFFFFFF
            self._slice_ends_ns = self.now_ns + TIME_SLICE_NS
            fiber.greenlet.switch()
