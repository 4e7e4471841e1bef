"""The `Agreement`, `Counter` and `Dict` primitives, and their replicated state classes."""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterator, Mapping, MutableMapping, ValuesView
from functools import partial
from typing import Any, ClassVar

from rayrdma.framework.api.decorator import read
from rayrdma.framework.core.serde.script_classes import RESTORE_CLASSES, Misfit
from rayrdma.framework.core.serde.script_keys import stored_key, stored_keys
from rayrdma.framework.earlier.added_fields import hashed_without
from rayrdma.framework.primitives.base import Primitive
from rayrdma.framework.primitives.claims import Claim

# Actors stored by earlier releases refer to the queue classes through this module, so it must keep exporting them.
from rayrdma.framework.primitives.queue_state import Items as Items
from rayrdma.framework.primitives.queues import Queue as Queue


class Agreements:
    """The replicated state of an `Agreement` or a `Group`: the agreed value for each name."""

    def __init__(self) -> None:
        self.values: dict[str, Any] = {}

    def agree(self, name: str, value: Any) -> Any:
        """Return the agreed value for ``name``. If there is none yet, ``value`` becomes the agreed value."""
        return self.values.setdefault(name, value)

    def forget(self, name: str) -> None:
        """Delete the agreed value for ``name``, if there is one."""
        self.values.pop(name, None)


class Agreement(Primitive):
    """A set of write-once values: for each name, the first proposal wins and all callers get that value.

    Args:
        name: the name under which other processes find the agreement. It is created if the name is free. None creates a
            new, unnamed agreement.
        namespace: the namespace of ``name``. None means this job's Ray namespace.
        storage_path: the directory or bucket in which a named agreement is stored. None uses the job's default (see
            `rayrdma.init`), and an empty string turns storage off.
        **options: ``pool``, ``ttl`` and the other `Options` that all primitives accept.
    Raises:
        UsageError: the name belongs to an actor of another class.
    """

    _replicated = Agreements
    _sendable_methods: ClassVar = {
        "agree": lambda name, value: ("agree", name, value),
        "forget": lambda name: ("forget", name),
    }

    def agree(self, name: str, value: Any) -> Any:
        """Propose a value, and return the agreed one, which is the first value proposed under this name.

        Args:
            name: identifies the decision.
            value: the proposal. It can be any picklable value.
        """
        return self._call("agree", name, value)

    async def agree_async(self, name: str, value: Any) -> Any:
        """Propose a value as `agree` does, without blocking the event loop."""
        return await self._call_async("agree", name, value)

    def forget(self, name: str) -> None:
        """Delete an agreed value to free its memory. A later `agree` under this name starts a new decision.

        Args:
            name: identifies the decision. An unknown name is ignored.
        """
        self._call("forget", name)

    async def forget_async(self, name: str) -> None:
        """Delete an agreed value as `forget` does, without blocking the event loop."""
        await self._call_async("forget", name)


class Count:
    """The replicated state of a `Counter`."""

    def __init__(self) -> None:
        self.value = 0
        # By idempotency key: the total that its first `add` returned; None if an earlier release stored only the key.
        self.counted: dict[Any, int | None] = {}

    @staticmethod
    def _rayrdma_keys_in(method: str, args: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return the keys among a call's arguments, for `check_key`."""
        return (*args[1:],)

    def add(self, amount: int, once: Any) -> int:
        """Add ``amount`` and return the new total. If the key ``once`` is known, only return its first call's total."""
        once = stored_key(self, once, self.counted, adds=True)
        if once is not None and once in self.counted:
            first_total = self.counted[once]
            return self.value if first_total is None else first_total
        self.value += amount
        if once is not None:
            self.counted[once] = self.value
        return self.value

    @read
    def get(self) -> int:
        """Return the current total."""
        return self.value


class Counter(Primitive):
    """A shared counter that starts at 0. Each call to `add` is applied exactly once.

    Args:
        name: the name under which other processes find the counter. It is created if the name is free. None creates a
            new, unnamed counter.
        namespace: the namespace of ``name``. None means this job's Ray namespace.
        storage_path: the directory or bucket in which a named counter is stored. None uses the job's default (see
            `rayrdma.init`), and an empty string turns storage off.
        **options: ``pool``, ``ttl`` and the other `Options` that all primitives accept.
    Raises:
        UsageError: the name belongs to an actor of another class.
    """

    _replicated = Count
    _sendable_methods: ClassVar = {"add": lambda amount=1, once=None: ("add", amount, once), "value": lambda: ("get",)}

    def add(self, amount: int = 1, once: Any = None) -> int:
        """Add to the counter, and return the new total.

        Args:
            amount: the number to add. It may be negative.
            once: an idempotency key, such as the id of the work item that is being counted. Pass one from a task that
                Ray may retry. A later call with the same key, from any process, adds nothing and returns the same total
                as the first. Keys must be hashable, and are kept until the counter is stopped. None counts every call.
        """
        total: int = self._call("add", amount, once)
        return total

    async def add_async(self, amount: int = 1, once: Any = None) -> int:
        """Add to the counter as `add` does, without blocking the event loop. A cancelled call may have been applied."""
        total: int = await self._call_async("add", amount, once)
        return total

    def value(self) -> int:
        """Return the current total."""
        total: int = self._call("get")
        return total

    async def value_async(self) -> int:
        """Return the current total, without blocking the event loop."""
        total: int = await self._call_async("get")
        return total

    def _summary(self) -> str:
        return f"value={self._call_for_repr('get')}"


@hashed_without("length")
class Entries:
    """The replicated state of a `Dict`."""

    def __init__(self) -> None:
        self.entries: dict[Any, Any] = {}

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"length": len(self.entries)}

    def __setstate__(self, state: dict[str, Any]) -> None:
        # Releases up to 0.5.0 have stored no length.
        if lost := state.pop("length", len(state["entries"])) - len(state["entries"]):
            raise Misfit(f"{lost} of its keys would be lost, because they now equal others; {RESTORE_CLASSES}")
        vars(self).update(state)

    @staticmethod
    def _rayrdma_keys_in(method: str, args: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return the keys among a call's arguments, for `check_key`."""
        if method == "update":
            return (*args[0],)
        return (args[0],) if method in ("get", "setdefault", "pop", "delete") else ()

    @read
    def get(self, key: Any) -> Any:
        """Return the value of a key, or raise KeyError."""
        return self.entries[stored_key(self, key, self.entries)]

    @read
    def copy(self) -> dict[Any, Any]:
        """Return all entries. The caller gets a copy, because results are serialized."""
        return self.entries

    @read
    def size(self) -> int:
        """Return the number of entries."""
        return len(self.entries)

    def update(self, entries: dict[Any, Any]) -> None:
        """Set all of the given entries."""
        self.entries.update(zip(stored_keys(self, entries, self.entries, adds=True), entries.values(), strict=True))

    def setdefault(self, key: Any, value: Any) -> Any:
        """Return the value of a key, after setting it to ``value`` if the key was missing."""
        return self.entries.setdefault(stored_key(self, key, self.entries, adds=True), value)

    def pop(self, key: Any) -> Any:
        """Remove a key and return its value, or raise KeyError."""
        return self.entries.pop(stored_key(self, key, self.entries))

    def popitem(self) -> tuple[Any, Any]:
        """Remove and return the most recently inserted entry, or raise KeyError."""
        return self.entries.popitem()

    def delete(self, key: Any) -> None:
        """Remove a key without returning its value, which the caller may be unable to unpickle."""
        del self.entries[stored_key(self, key, self.entries)]

    def put_back(self, key: Any, value: Any) -> None:
        """Undo `pop`, unless the key has been set again."""
        self.setdefault(key, value)

    def put_back_item(self, item: tuple[Any, Any]) -> None:
        """Undo `popitem`, unless the key has been set again."""
        self.put_back(*item)

    def clear(self) -> None:
        """Remove all entries."""
        self.entries.clear()


class Dict(Primitive, MutableMapping[Any, Any]):
    """A shared dictionary with the interface of `dict`. Each method is atomic.

    Keys and values must be picklable. Values are returned as copies, so ``d["list"].append(1)`` does not change the
    dictionary. Iteration, `items` and `values` fetch all entries.

    Args:
        name: the name under which other processes find the dictionary. It is created if the name is free. None creates
            a new, unnamed dictionary.
        namespace: the namespace of ``name``. None means this job's Ray namespace.
        storage_path: the directory or bucket in which a named dictionary is stored. None uses the job's default (see
            `rayrdma.init`), and an empty string turns storage off.
        **options: ``pool``, ``ttl`` and the other `Options` that all primitives accept.
    Raises:
        UsageError: the name belongs to an actor of another class.
    """

    _replicated = Entries
    _sendable_methods: ClassVar = {
        "update": lambda *args, **kwargs: ("update", dict(*args, **kwargs)),
        "setdefault": lambda key, default=None: ("setdefault", key, default),
        "pop": lambda key: ("pop", key),
        "clear": lambda: ("clear",),
        "copy": lambda: ("copy",),
    }

    def __getitem__(self, key: Any) -> Any:
        return self._call("get", key)

    def __setitem__(self, key: Any, value: Any) -> None:
        self._call("update", {key: value})

    def __delitem__(self, key: Any) -> None:
        self._call("delete", key)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.copy())

    def __len__(self) -> int:
        size: int = self._call("size")
        return size

    def copy(self) -> dict[Any, Any]:
        """Return a snapshot of all entries as a plain `dict`."""
        entries: dict[Any, Any] = self._call("copy")
        return entries

    def items(self) -> ItemsView[Any, Any]:
        """Return the ``(key, value)`` pairs of a snapshot. The view does not reflect later changes."""
        return self.copy().items()

    def values(self) -> ValuesView[Any]:
        """Return the values of a snapshot. The view does not reflect later changes."""
        return self.copy().values()

    def update(self, *args: Any, **kwargs: Any) -> None:
        """Set several entries atomically.

        Args:
            *args: at most one mapping or iterable of ``(key, value)`` pairs, as for `dict.update`.
            **kwargs: further entries, with string keys.
        """
        self._call("update", dict(*args, **kwargs))

    def __or__(self, other: Mapping[Any, Any]) -> dict[Any, Any]:
        return self.copy() | dict(other) if isinstance(other, Mapping) else NotImplemented

    def __ror__(self, other: Mapping[Any, Any]) -> dict[Any, Any]:
        return dict(other) | self.copy() if isinstance(other, Mapping) else NotImplemented

    def __ior__(self, other: Any) -> Dict:  # type: ignore[misc]
        self.update(other)
        return self

    def setdefault(self, key: Any, default: Any = None) -> Any:
        """Return the value of a key. If the key is missing, atomically set it first.

        Args:
            key: the key to look up.
            default: the value to set and return if the key is missing.
        """
        return self._call("setdefault", key, default)

    def pop(self, key: Any, *default: Any) -> Any:
        """Remove a key and return its value.

        If the call is interrupted, or the value cannot be unpickled in this process, the entry is put back.

        Args:
            key: the key to remove.
            *default: an optional value to return if the key is missing.
        Raises:
            KeyError: the key is missing and no default was given.
        """
        try:
            return self._remove(lambda value: self._call("put_back", key, value), "pop", key)
        except KeyError:
            if not default:
                raise
            return default[0]

    def popitem(self) -> tuple[Any, Any]:
        """Remove and return the most recently inserted ``(key, value)`` pair.

        If the call is interrupted, or the pair cannot be unpickled in this process, the entry is put back.

        Raises:
            KeyError: the dictionary is empty.
        """
        item: tuple[Any, Any] = self._remove(lambda item: self._call("put_back_item", item), "popitem")
        return item

    def _remove(self, undo: Callable[[Any], object], method: str, *args: Any) -> Any:
        claim = Claim(self._actor, undo)
        try:
            return claim.call(method, *args)
        except BaseException:
            claim.roll_back()
            raise

    def clear(self) -> None:
        """Remove all entries."""
        self._call("clear")

    async def get_async(self, key: Any, default: Any = None) -> Any:
        """Return the value of a key, or ``default`` if the key is missing, without blocking the event loop."""
        try:
            return await self._call_async("get", key)
        except KeyError:
            return default

    async def set_async(self, key: Any, value: Any) -> None:
        """Set a key as ``d[key] = value`` does, without blocking the event loop."""
        await self._call_async("update", {key: value})

    async def update_async(self, *args: Any, **kwargs: Any) -> None:
        """Set several entries atomically as `update` does, without blocking the event loop."""
        await self._call_async("update", dict(*args, **kwargs))

    async def setdefault_async(self, key: Any, default: Any = None) -> Any:
        """Return the value of a key as `setdefault` does, without blocking the event loop."""
        return await self._call_async("setdefault", key, default)

    async def pop_async(self, key: Any, *default: Any) -> Any:
        """Remove a key as `pop` does, without blocking the event loop. A cancelled call puts the entry back."""
        claim = Claim(self._actor, partial(self._call, "put_back", key))
        try:
            return await claim.call_async("pop", key)
        except BaseException as error:
            await claim.roll_back_async(error)
            if isinstance(error, KeyError) and default:
                return default[0]
            raise

    async def copy_async(self) -> dict[Any, Any]:
        """Return a snapshot of all entries as a plain `dict`, without blocking the event loop."""
        entries: dict[Any, Any] = await self._call_async("copy")
        return entries

    def _summary(self) -> str:
        return f"entries={self._call_for_repr('size')}"
