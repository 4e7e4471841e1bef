"""An asyncio event loop on virtual time and simulated descriptors. It runs on one fiber and blocks only that fiber."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import sys
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Executor
from functools import partial
from itertools import count
from select import POLLIN, POLLOUT
from threading import get_ident
from typing import Any, TypeVar, TypeVarTuple

from rayrdma.framework.common.loop_thread import LoopThread
from rayrdma.model.errors import UsageError
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import Linker
from rayrdma.testing.world.polling import Epoll, Events, HasDescriptor, descriptor_of, find
from rayrdma.testing.world.threads import Future, ThreadPoolExecutor

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

LOOP_EVENT = "an event of its asyncio loop"
REAL_LOOP = "a real event loop cannot wait in a simulated cluster; make the test a plain def, and use cluster.run(...)"


class Task(asyncio.Task[Any]):
    """A task whose hash is its sequence number, so that the order of asyncio's sets of tasks is reproducible."""

    def __init__(self, numbers: Iterator[int], loop: EventLoop, coroutine: Any, **options: Any) -> None:
        self._number = next(numbers)
        super().__init__(coroutine, loop=loop, **options)

    def __hash__(self) -> int:
        return self._number


class EventLoop(asyncio.BaseEventLoop):
    """The standard loop with a simulated selector. It has no transports, subprocesses or signal handlers."""

    def __init__(self, kernel: Kernel) -> None:
        super().__init__()
        self.set_debug(False)  # debug mode reads the clock more often, which would change the schedule
        self.set_task_factory(partial(Task, count()))
        self._kernel, self._process = kernel, kernel.process
        self._epoll, self._selector = Epoll(kernel), self
        self._handles: dict[tuple[int, int], asyncio.Handle] = {}  # by descriptor, and POLLIN or POLLOUT
        self._executor: ThreadPoolExecutor | None = None
        self._woken = False

    def time(self) -> float:
        return (self._kernel.read_clock() - self._process.node.boot_ns) / 1e9

    def add_reader(self, fd: int | HasDescriptor, callback: Callable[[*Ts], object], *args: *Ts) -> None:
        self._set_handle(fd, POLLIN, asyncio.Handle(callback, args, self))

    def add_writer(self, fd: int | HasDescriptor, callback: Callable[[*Ts], object], *args: *Ts) -> None:
        self._set_handle(fd, POLLOUT, asyncio.Handle(callback, args, self))

    def remove_reader(self, fd: int | HasDescriptor) -> bool:
        return self._set_handle(fd, POLLIN, None)

    def remove_writer(self, fd: int | HasDescriptor) -> bool:
        return self._set_handle(fd, POLLOUT, None)

    def _refuse_io(self, *args: Any, **kwargs: Any) -> Any:
        raise UsageError(
            "a simulated cluster cannot await real I/O; use cluster.replace_step for the step that does it"
        )

    create_connection = create_unix_connection = getaddrinfo = sock_connect = _refuse_io
    subprocess_exec = subprocess_shell = _refuse_io

    def run_in_executor(self, executor: Executor | None, func: Callable[[*Ts], T], *args: *Ts) -> asyncio.Future[T]:
        if executor is None:
            executor = self._executor = self._executor or ThreadPoolExecutor(self._kernel, None, "asyncio")
        elif not isinstance(executor, ThreadPoolExecutor):
            raise UsageError("a simulated cluster cannot use real threads; pass None as the executor, or use to_thread")
        return super().run_in_executor(executor, func, *args)

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        if self._executor is not None:
            await self.run_in_executor(ThreadPoolExecutor(self._kernel, 1, "asyncio"), self._executor.shutdown)

    def submit(self, coroutine: Coroutine[Any, Any, Any]) -> Future:
        """Do what ``asyncio.run_coroutine_threadsafe`` does, but return a future that blocks only its fiber."""
        future = Future(self._kernel)
        asyncio.futures._chain_future(self.create_task(coroutine), future)  # type: ignore[attr-defined]
        self._write_to_self()
        return future

    def run_forever(self) -> None:
        try:
            super().run_forever()
        finally:
            if self._kernel.closed:
                self._discard_tasks()

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self._process.alive and not self._kernel.closed:
            super().call_exception_handler(context)

    def close(self) -> None:
        super().close()
        self._handles.clear()
        self._epoll.close()

    def __del__(self) -> None:
        """Do not warn about an open loop: that is the normal state of a loop whose process was killed."""

    def select(self, timeout: float | None) -> Events:
        """Wait for a descriptor, a wake-up or the timeout. The base class calls this as its selector's method."""
        kernel, self._woken = self._kernel, False
        kernel.read_clock()
        kernel.checkpoint()
        events = self._epoll.collect()
        if kernel.closed or not (events or self._woken or timeout == 0):
            kernel.wait((self._epoll.changed,), timeout, LOOP_EVENT)
            events = self._epoll.collect()
        # The hooks belong to the real thread, so another loop may have replaced them.
        sys.set_asyncgen_hooks(self._asyncgen_firstiter_hook, self._asyncgen_finalizer_hook)  # type: ignore[attr-defined]
        return events

    def _process_events(self, events: Events) -> None:
        for number, mask in events:
            for event, other in ((POLLIN, POLLOUT), (POLLOUT, POLLIN)):
                if mask & ~other and (handle := self._handles.get((number, event))) is not None:
                    self._ready.append(handle)  # type: ignore[attr-defined]

    def _write_to_self(self) -> None:
        self._woken = True
        self._epoll.changed.wake_all()

    def _set_handle(self, file: int | HasDescriptor, event: int, handle: asyncio.Handle | None) -> bool:
        """Set or remove the callback for one event of a file, and return whether there was one."""
        number = descriptor_of(file)
        pollable = find(self._kernel, number)
        if pollable is None and handle is not None:
            raise UsageError("a simulated cluster's event loop cannot wait for a real file; do that I/O outside it")
        if (previous := self._handles.pop((number, event), None)) is not None:
            previous.cancel()
        if handle is not None:
            self._handles[number, event] = handle
        if pollable is not None:
            if mask := sum(each for each in (POLLIN, POLLOUT) if (number, each) in self._handles):
                self._epoll.watch(pollable, mask)
            else:
                self._epoll.forget(pollable)
        return previous is not None

    def _discard_tasks(self) -> None:
        """Unwind the pending coroutines at the end of the simulation, before the real modules are back."""
        for task in asyncio.all_tasks(self):
            with contextlib.suppress(BaseException):  # a `finally` block may try to wait
                if (coroutine := task.get_coro()) is not None:
                    coroutine.close()


def _is_unstarted(coroutine: Coroutine[Any, Any, Any]) -> bool:
    return inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED


def install(kernel: Kernel, linker: Linker) -> None:
    """Make asyncio create simulated loops, for the framework and for the test. Other real threads are not affected."""
    new_real_loop, real_submit, real_tasks = asyncio.new_event_loop, asyncio.run_coroutine_threadsafe, asyncio.all_tasks
    run_on_thread, watches = LoopThread.run, list[Coroutine[Any, Any, Any]]()

    def run_recorded(thread: LoopThread, coroutine: Coroutine[Any, Any, Any]) -> object:
        watches[:] = [*filter(_is_unstarted, watches), coroutine]
        return run_on_thread(thread, coroutine)

    def close_unstarted() -> None:
        """Close the coroutines whose process ended before its loop could start them. Python would warn about them."""
        for coroutine in filter(_is_unstarted, watches):
            coroutine.close()

    def new_event_loop() -> asyncio.AbstractEventLoop:
        return EventLoop(kernel) if get_ident() == kernel.real_thread and not kernel.closed else new_real_loop()

    def run_coroutine_threadsafe(coro: Coroutine[Any, Any, Any], loop: asyncio.AbstractEventLoop) -> object:
        return loop.submit(coro) if isinstance(loop, EventLoop) else real_submit(coro, loop)

    def all_tasks(loop: asyncio.AbstractEventLoop | None = None) -> set[asyncio.Task[Any]]:
        return set(sorted(real_tasks(loop), key=hash))  # noqa: C414 - a set's order depends on the order of insertion

    def create_real_future(loop: asyncio.BaseEventLoop) -> asyncio.Future[Any]:
        if get_ident() == kernel.real_thread:
            raise UsageError(REAL_LOOP)
        return asyncio.BaseEventLoop.create_future(loop)

    linker.patch(asyncio.selector_events.BaseSelectorEventLoop, "create_future", create_real_future)
    linker.patch(LoopThread, "run", run_recorded)
    linker.on_unlink(close_unstarted)
    linker.patch(asyncio, "run_coroutine_threadsafe", run_coroutine_threadsafe)
    for module in (asyncio, asyncio.events):
        linker.patch(module, "new_event_loop", new_event_loop)
    for module in (asyncio, asyncio.tasks):
        linker.patch(module, "all_tasks", all_tasks)
    linker.on_unlink(partial(sys.set_asyncgen_hooks, *sys.get_asyncgen_hooks()))
