"""The kernels of the shm transport, one atomic step at a time, in any order that a scheduler likes.

`kernels.c` is compiled with other atomics, of the folder `stepping`: each call has a stack of its own and stops before
each access to bytes that others may change. So what is explored is the shipped text, not a copy of it; a *mutant* is
that text with one mistake put in.
"""

from __future__ import annotations

import ctypes
import inspect
import random
import shutil
import struct
import subprocess
import tempfile
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

from rayrdma.laboratory.checks.history import OK, History, HistoryOperation
from rayrdma.laboratory.checks.linearizability import check_linearizability
from rayrdma.laboratory.checks.specifications import Specification
from rayrdma.model.memory import Memory
from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, READ, WRITE, Kind
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import Region
from rayrdma.transports.shm import words
from rayrdma.transports.shm.layout import CRASH_WORD, SegmentLayout, decode_rights, encode_rights
from tests.needs import require_compiler

Steps = Generator[None, None, Any]
SOURCE = Path(words.__file__).with_name("kernels.c").read_text()
STEPPING = Path(__file__).with_name("stepping")
OPERATIONS = ("write", "read", "compare_and_swap", "read_permission", "change_permission", "crash")
CONSTANTS = [f"-D{name}=({value})" for name, value in vars(words).items() if name.isupper()]
RAM = 1 << 14
ROOM = 128
"""Bytes for a value, beside each context."""


@lru_cache(maxsize=64)
def compiled(source: str) -> Any:
    """This text of `kernels.c`, with `stepping/parties.c` around it."""
    require_compiler()
    with tempfile.TemporaryDirectory() as folder:
        shutil.copytree(STEPPING, folder, dirs_exist_ok=True)
        Path(folder, "kernels.c").write_text(source)
        command = ["cc", "-std=gnu11", "-O1", "-w", "-shared", "-fPIC", *CONSTANTS, "-o", "parties.so", "parties.c"]
        subprocess.run(command, cwd=folder, check=True)
        library = ctypes.CDLL(f"{folder}/parties.so")
    library.begin.restype, library.result.restype, library.resume.restype = (
        ctypes.c_void_p,
        ctypes.c_int64,
        ctypes.c_bool,
    )
    library.begin.argtypes = [ctypes.c_void_p, ctypes.c_int64, ctypes.c_int64 * 6]
    library.resume.argtypes = library.result.argtypes = library.discard.argtypes = [ctypes.c_void_p]
    return library


@dataclass(slots=True)
class Call:
    """One operation of a history: model operation, what came back, and when it ran (in steps)."""

    process: int
    kind: Kind | str  # or "reset", "crash", which are the owner's
    register: int = 0
    argument: Any = None
    instance: int = 0
    response: Any = None
    start: int = 0
    end: int | None = None  # None: it has not come back


class World:
    """A segment of one region, in memory of this process, and the parties that run on it."""

    def __init__(self, region: Region, processes: int, source: str | None = None) -> None:
        self.region = region
        self.processes = processes
        layout = SegmentLayout.of(processes, [region])
        self.layout = layout.regions[region.name]
        self.base = layout.offsets[region.name]
        self.ram = bytearray(RAM)
        self.used = layout.size
        self._start = ctypes.addressof(ctypes.c_char.from_buffer(self.ram))
        fixed = self.base + words.REGISTERS, self.base + words.REGION_HEADER
        self._shared = (ctypes.c_int64 * 4)(*(self._start + place for place in (0, layout.size, *fixed)))
        self.clock = 0
        self.history: list[Call] = []
        self.set(CRASH_WORD, -1)
        for where, what in self.layout.initial_contents(self.base, 0):
            self.ram[where : where + len(what)] = what
        self._code = compiled(source or SOURCE)

    def get(self, place: int) -> int:
        return int.from_bytes(self.ram[place : place + 8], "little", signed=True)

    def set(self, place: int, word: int) -> None:
        self.ram[place : place + 8] = word.to_bytes(8, "little", signed=True)

    def register(self, register: int) -> int:
        return self.base + self.layout.holder(register)

    def context(self, process: int, instance: int = 0) -> int:
        """Where the context of one process is: after what it is about to write, and what it expects."""
        place = self.used + 2 * ROOM
        self.used = place + words.RESULT + ROOM
        assert self.used <= RAM
        fields = process, instance, self.layout.register_bytes, 1, self._start + self.base
        struct.pack_into("<5q", self.ram, place, *fields)
        return place

    def call(self, operation: str, place: int, *arguments: int) -> Steps:
        """Call a kernel for what is at a place in memory."""
        given = (ctypes.c_int64 * 6)(self._start + place, *arguments)
        call = self._code.begin(self._shared, OPERATIONS.index(operation), given)
        try:
            while self._code.resume(call):
                yield
            return self._code.result(call)
        finally:
            self._code.discard(call)

    def _put(self, place: int, value: bytes) -> tuple[int, int]:
        """Have a value in memory: its address and its length."""
        self.ram[place : place + len(value)] = value
        return self._start + place, len(value)

    # Parties: generators that record what they do.

    def party(self, calls: Sequence[Call]) -> Steps:
        """Run these calls, one after the other."""
        contexts: dict[tuple[int, int], int] = {}
        for call in calls:
            key = call.process, call.instance
            if key not in contexts:
                contexts[key] = self.context(*key)
            call.start = self.clock
            self.history.append(call)
            call.response = yield from self._run(call, contexts[key])
            if call.response == -words.CRASHED:
                return  # never answered, and so nothing follows
            call.end = self.clock

    def successor(self, predecessor: Steps, calls: Sequence[Call]) -> Steps:
        """The same process again, as soon as the one before it has died, or is through."""
        while inspect.getgeneratorstate(predecessor) != inspect.GEN_CLOSED:
            yield
        yield from self.party(calls)

    def _run(self, call: Call, context: int) -> Steps:
        new, expected = context - ROOM, context - 2 * ROOM
        if call.kind == "crash":
            yield from self.call("crash", CRASH_WORD, call.instance)
            return None
        if call.kind == "reset":
            while True:
                seen, instance, _, _ = yield from self._read_permission(context)
                if instance >= call.instance:
                    return None
                yield from self.call("change_permission", context, seen, *self._put(new, self.layout.rights))
        if call.kind == WRITE:
            outcome = yield from self.call("write", context, call.register, *self._put(new, call.argument))
            return {words.DONE: ACK, words.REFUSED: NAK, words.CRASHED: -words.CRASHED}[outcome]
        if call.kind == READ:
            length = yield from self.call("read", context, call.register)
            return self._value(length, context)
        if call.kind == COMPARE_AND_SWAP:
            held, value = call.argument
            before = (0, -words.NEVER_WRITTEN) if held is None else self._put(expected, held)
            length = yield from self.call("compare_and_swap", context, call.register, *before, *self._put(new, value))
            return self._value(length, context)
        while True:
            seen, instance, answered, rights = yield from self._read_permission(context)
            if not answered:
                return -words.CRASHED
            old = decode_rights(rights)
            if instance != call.instance or not self.region.legal_change(
                call.process, self.region.name, old, call.argument
            ):
                return None
            after = self._put(new, encode_rights(call.argument, self.processes))
            outcome = yield from self.call("change_permission", context, seen, *after)
            if outcome != words.OVERTAKEN:
                return -words.CRASHED if outcome == words.CRASHED else None

    def _read_permission(self, context: int) -> Steps:
        length = yield from self.call("read_permission", context)
        found = bytes(self.ram[context + words.RESULT : context + words.RESULT + length])
        return *struct.unpack_from("<qqq", found), found[words.PERMISSION_HEADER :]

    def _value(self, length: int, context: int) -> Any:
        if length < 0:
            return {-words.NEVER_WRITTEN: None, -words.REFUSED: NAK, -words.CRASHED: -words.CRASHED}[length]
        return bytes(self.ram[context + words.RESULT : context + words.RESULT + length])

    # Schedules

    def run(self, parties: Sequence[Steps], schedule: Iterator[int], limit: int = 20_000) -> None:
        """Let the scheduler choose who takes the next step, until all who still may are through.

        ``schedule`` gives indices into the parties that are left, or -1 - i: kill party i here.

        Raises:
            AssertionError: no end after ``limit`` steps.
        """
        alive = list(parties)
        while alive:
            choice = next(schedule)
            self.clock += 1
            assert self.clock < limit, f"no end after {limit} steps: somebody waits for somebody"
            if choice < 0:
                alive.pop((-1 - choice) % len(alive)).close()
                continue
            position = choice % len(alive)
            try:
                next(alive[position])
            except StopIteration:
                del alive[position]


def random_schedule(rng: random.Random, kill: float) -> Iterator[int]:
    """Bursts of random length, now and then a kill."""
    while True:
        who = rng.randrange(1_000)
        for _ in range(rng.choice((1, 1, 2, 3, 5, 8, 13, 40, 100))):
            yield who
        if rng.random() < kill:
            yield -1 - who


# Judgement: is there an order of effects that the model's own memory would have answered in the same way?


class Shared(Specification):
    """The model's memory, with the instance and the crash of this transport around it."""

    name = "shared memory"

    def __init__(self, region: Region) -> None:
        self.region = region
        self.fresh = region.permission, (None,) * region.registers
        self.initial = 0, -1, *self.fresh

    def apply(self, state: Any, operation: str, argument: Any) -> tuple[Any, Any]:
        process, kind, register, value, of = argument
        instance, crashed, permission, registers = state
        if kind == "reset":
            return (of, crashed, *self.fresh) if of > instance else state, None
        if kind == "crash":
            return (instance, of, permission, registers), None
        if of <= crashed:
            return state, -words.CRASHED
        if of != instance:
            return state, None if kind == CHANGE_PERMISSION else NAK
        memory = Memory([self.region])
        held = memory.regions[self.region.name]
        held.permission, held.registers = permission, list(registers)
        response = memory.apply(process, kind, self.region.name, register, value)
        return (instance, crashed, held.permission, tuple(held.registers)), response


def linearizable(region: Region, history: Sequence[Call]) -> bool:
    """Whether the model's memory may have answered so. What has not come back may have taken effect later, or never."""
    told = History(Shared(region))
    for client, call in enumerate(history):
        argument = call.process, call.kind, call.register, call.argument, call.instance
        came = {} if call.end is None else {"outcome": OK, "response": call.response, "responded": 2 * call.end}
        told.operations.append(HistoryOperation(client, "", "", argument, 2 * call.start + 1, **came))
    return check_linearizability(told).linearizable is True


def permission_of(writers: Sequence[int], processes: int) -> Permission:
    """Everybody reads, these also write."""
    return Permission(read=(p for p in range(processes) if p not in writers), readwrite=writers)
