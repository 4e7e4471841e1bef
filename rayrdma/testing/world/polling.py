"""Waiting for simulated descriptors: ``poll``, ``epoll`` and ``eventfd``."""

from __future__ import annotations

import errno
import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from select import EPOLLET, POLLERR, POLLHUP, POLLIN, POLLNVAL, POLLOUT
from typing import Protocol, Self

from rayrdma.testing.world.kernel import Kernel, WaitQueue
from rayrdma.testing.world.volatile_disk import os_error

ALWAYS_REPORTED = POLLERR | POLLHUP
Events = list[tuple[int, int]]
"""Pairs of a descriptor and its event mask. ``poll`` and ``epoll`` use the same bits."""


class HasDescriptor(Protocol):
    """An object that wraps a descriptor."""

    def fileno(self) -> int:
        """Return the descriptor."""


def system_call(kernel: Kernel) -> None:
    """Charge the time of a system call, so that a loop that only polls is preempted, and let other fibers run."""
    kernel.read_clock()
    kernel.checkpoint()


def descriptor_of(file: int | HasDescriptor) -> int:
    """Return the descriptor of a file that is given by its number or as an object."""
    number = file if isinstance(file, int) else file.fileno()
    if number < 0:
        raise ValueError(f"file descriptor cannot be a negative integer ({number})")
    return number


class Pollable(ABC):
    """A file that fibers can wait for.

    Attributes:
        number: the descriptor, or -1 if the file has none.
        changed: wakes when the file may have new events.
        watchers: the epoll objects that the file is registered with, each with its event mask.
    """

    def __init__(self, kernel: Kernel) -> None:
        self.kernel, self.number, self.closed = kernel, -1, False
        self.changed = WaitQueue()
        self.watchers: dict[Epoll, int] = {}

    @abstractmethod
    def events(self) -> int:
        """Return the mask of the events that are ready."""

    def notify(self, events: int) -> None:
        """Wake the fibers that are blocked on this file, and report these events to its epoll objects."""
        self.changed.wake_all()
        for epoll, mask in self.watchers.items():
            if mask & events:
                epoll.mark(self)

    def fileno(self) -> int:
        return self.number

    def close(self) -> None:
        if not self.closed:
            self.closed, number, self.number = True, self.number, -1
            self.kernel.close_descriptor(number)
            for epoll in list(self.watchers):
                epoll.forget(self)
            self._release()

    def _release(self) -> None:  # noqa: B027
        """Release what the file holds. This runs once, when it is closed."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def find(kernel: Kernel, number: int) -> Pollable | None:
    """Return the file with this descriptor, or None if it is closed or cannot be polled."""
    entry = kernel.descriptors.get(number)
    return entry[0] if entry is not None and isinstance(entry[0], Pollable) else None


def wait_for_events(kernel: Kernel, collect: Callable[[], Events], queues: Sequence[WaitQueue], ms: float) -> Events:
    """Block until `collect` returns events. A negative timeout never expires; others are rounded up."""
    deadline_ns = math.inf if ms < 0 else kernel.now_ns + math.ceil(ms) * 1_000_000
    while kernel.now_ns < deadline_ns:
        kernel.wait(queues, (deadline_ns - kernel.now_ns) / 1e9, "a socket")
        if events := collect():
            return events
    return []


class Poll:
    """``select.poll``."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._watched: dict[int, tuple[Pollable | None, int]] = {}

    def register(self, file: int | HasDescriptor, mask: int = POLLIN | POLLOUT) -> None:
        number = descriptor_of(file)
        self._watched[number] = find(self._kernel, number), mask | ALWAYS_REPORTED

    def poll(self, timeout: float | None = None) -> Events:
        system_call(self._kernel)
        if (events := self._collect()) or timeout == 0:
            return events
        queues = [file.changed for file, _ in self._watched.values() if file is not None]
        return wait_for_events(self._kernel, self._collect, queues, -1 if timeout is None else timeout)

    def _collect(self) -> Events:
        return [
            (number, events)
            for number, (file, mask) in self._watched.items()
            if (events := POLLNVAL if file is None or file.closed else file.events() & mask)
        ]


class Epoll(Pollable):
    """``select.epoll``, level-triggered and edge-triggered. As in Linux, it checks only files that have notified it."""

    def __init__(self, kernel: Kernel) -> None:
        super().__init__(kernel)
        self.number = kernel.open_descriptor(self)
        self._files: dict[Pollable, None] = {}
        self._marked: dict[Pollable, None] = {}

    def fileno(self) -> int:
        if self.closed:
            raise ValueError("I/O operation on closed epoll object")
        return self.number

    def register(self, file: int | HasDescriptor, mask: int = POLLIN | POLLOUT) -> None:
        self.watch(self._find(file, registered=False), mask)

    def modify(self, file: int | HasDescriptor, mask: int) -> None:
        self.watch(self._find(file, registered=True), mask)

    def unregister(self, file: int | HasDescriptor) -> None:
        self.forget(self._find(file, registered=True))

    def poll(self, timeout: float | None = None, maxevents: int = 1023) -> Events:
        self.fileno()
        system_call(self.kernel)
        if self._marked and (events := self.collect(maxevents)):
            return events
        if timeout == 0:
            return []
        ms = -1 if timeout is None else timeout * 1000
        return wait_for_events(self.kernel, lambda: self.collect(maxevents), (self.changed,), ms)

    def watch(self, file: Pollable, mask: int) -> None:
        """Register a file, or change its event mask."""
        self._files[file], file.watchers[self] = None, mask | ALWAYS_REPORTED
        if file.events() & file.watchers[self]:
            self.mark(file)

    def forget(self, file: Pollable) -> None:
        """Unregister a file if it is registered."""
        self._files.pop(file, None)
        self._marked.pop(file, None)
        file.watchers.pop(self, None)

    def mark(self, file: Pollable) -> None:
        """Record that a file may have events, so that `collect` checks it."""
        self._marked[file] = None
        self.notify(POLLIN)

    def collect(self, max_events: int = 1023) -> Events:
        """Return the ready events without blocking. A level-triggered file moves to the end of the ready list."""
        found: Events = []
        for file in list(self._marked):
            del self._marked[file]
            mask = file.watchers[self]
            if events := file.events() & mask:
                found.append((file.number, events))
                if not mask & EPOLLET:
                    self._marked[file] = None
                if len(found) == max_events:
                    break
        return found

    def events(self) -> int:
        return POLLIN if any(file.events() & file.watchers[self] for file in self._marked) else 0

    def _find(self, file: int | HasDescriptor, registered: bool) -> Pollable:
        self.fileno()
        if (found := find(self.kernel, descriptor_of(file))) is None:
            raise os_error(errno.EBADF)
        if (found in self._files) != registered:
            raise os_error(errno.ENOENT if registered else errno.EEXIST)
        return found

    def _release(self) -> None:
        for file in list(self._files):
            self.forget(file)


class EventCounter(Pollable):
    """A non-blocking ``eventfd``."""

    def __init__(self, kernel: Kernel, value: int) -> None:
        super().__init__(kernel)
        self.number, self._value = kernel.open_descriptor(self), value

    def events(self) -> int:
        return POLLIN | POLLOUT if self._value else POLLOUT

    def add(self, value: int) -> None:
        """Increase the counter, which makes the file readable."""
        self._value += value
        self.notify(POLLIN)

    def take(self) -> int:
        """Return the counter and reset it. Raise BlockingIOError if it is zero."""
        if not self._value:
            raise os_error(errno.EAGAIN)
        value, self._value = self._value, 0
        return value


def event_counter(kernel: Kernel, number: int) -> EventCounter:
    """Begin a system call on an ``eventfd``, and return that file."""
    system_call(kernel)
    if not isinstance(counter := find(kernel, number), EventCounter):
        raise os_error(errno.EBADF)
    return counter
