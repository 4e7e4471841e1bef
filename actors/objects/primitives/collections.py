"""Values that everybody knows: what many agree on, a sum, a dict."""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterator, Mapping, MutableMapping, ValuesView
from typing import Any, ClassVar

from rayrdma.actors.objects.api.decorator import read
from rayrdma.actors.objects.primitives.base import ReadyMade
from rayrdma.actors.objects.primitives.claims import Claim

# Stored objects have the classes of queues under the name of this module.
from rayrdma.actors.objects.primitives.queues import Items as Items
from rayrdma.actors.objects.primitives.queues import Queue as Queue


class Agreements:
    """The state of `Agreement`, and of a group."""

    def __init__(self) -> None:
        self.values: dict[str, Any] = {}

    def agree(self, name: str, value: Any) -> Any:
        """The value of this name: ``value``, if there is none yet."""
        return self.values.setdefault(name, value)

    def forget(self, name: str) -> None:
        """Make room: nobody will ask for this name any more."""
        self.values.pop(name, None)


class Agreement(ReadyMade):
    """What many propose, and all get the same of."""

    _replicated = Agreements
    _messages: ClassVar = {"agree": lambda name, value: ("agree", name, value), "forget": lambda name: ("forget", name)}

    def agree(self, name: str, value: Any) -> Any:
        """Propose ``value`` under this name: what everybody gets who does so."""
        return self._ask("agree", name, value)

    def forget(self, name: str) -> None:
        """Make room: nobody will ask for this name any more."""
        self._ask("forget", name)


class Count:
    """The state of `Counter`."""

    def __init__(self) -> None:
        self.value = 0
        self.counted: dict[Any, int | None] = {}  # what each was told; None: by an earlier release, which kept no sums

    def add(self, amount: int, once: Any) -> int:
        """Add, unless that was done for ``once``: the sum after it."""
        if once is not None and once in self.counted:
            told = self.counted[once]
            return self.value if told is None else told
        self.value += amount
        if once is not None:
            self.counted[once] = self.value
        return self.value

    @read
    def get(self) -> int:
        """The sum."""
        return self.value


class Counter(ReadyMade):
    """A sum, to which each call adds exactly once."""

    _replicated = Count
    _messages: ClassVar = {"add": lambda amount=1, once=None: ("add", amount, once), "value": lambda: ("get",)}

    def add(self, amount: int = 1, once: Any = None) -> int:
        """Add, and return the sum.

        A task that Ray runs again calls again: say by ``once`` what it is that is counted, as the number of the part
        that the task works on, and it is counted once, whoever tells of it. Each time the answer is that of the first.
        """
        total: int = self._ask("add", amount, once)
        return total

    def value(self) -> int:
        """The sum."""
        total: int = self._ask("get")
        return total

    def _state(self) -> str:
        return f"value={self._glance('get')}"


class Entries:
    """The state of `Dict`."""

    def __init__(self) -> None:
        self.entries: dict[Any, Any] = {}

    @read
    def get(self, key: Any) -> Any:
        """The value of a key."""
        return self.entries[key]

    @read
    def copy(self) -> dict[Any, Any]:
        """All of it."""
        return self.entries

    @read
    def size(self) -> int:
        """How many there are."""
        return len(self.entries)

    def update(self, entries: dict[Any, Any]) -> None:
        """Set several at once."""
        self.entries.update(entries)

    def setdefault(self, key: Any, value: Any) -> Any:
        """The value of a key, set if there was none."""
        return self.entries.setdefault(key, value)

    def pop(self, key: Any) -> Any:
        """Remove a key: its value."""
        return self.entries.pop(key)

    def popitem(self) -> tuple[Any, Any]:
        """Remove the last one."""
        return self.entries.popitem()

    def delete(self, key: Any) -> None:
        """Remove a key without returning its value, which the caller may be unable to unpickle."""
        del self.entries[key]

    def put_back(self, key: Any, value: Any) -> None:
        """Undo `pop`, unless the key has been set again."""
        self.entries.setdefault(key, value)

    def put_back_item(self, item: tuple[Any, Any]) -> None:
        """Undo `popitem`, unless the key has been set again."""
        self.put_back(*item)

    def clear(self) -> None:
        """Remove all."""
        self.entries.clear()


class Dict(ReadyMade, MutableMapping[Any, Any]):
    """A dict. Each of its methods is one step, that nobody sees half of."""

    _replicated = Entries
    _messages: ClassVar = {
        "update": lambda *args, **kwargs: ("update", dict(*args, **kwargs)),
        "setdefault": lambda key, default=None: ("setdefault", key, default),
        "pop": lambda key: ("pop", key),
        "clear": lambda: ("clear",),
        "copy": lambda: ("copy",),
    }

    def __getitem__(self, key: Any) -> Any:
        return self._ask("get", key)

    def __setitem__(self, key: Any, value: Any) -> None:
        self._ask("update", {key: value})

    def __delitem__(self, key: Any) -> None:
        self._ask("delete", key)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.copy())

    def __len__(self) -> int:
        size: int = self._ask("size")
        return size

    def copy(self) -> dict[Any, Any]:
        """All of it, as it is now."""
        entries: dict[Any, Any] = self._ask("copy")
        return entries

    def items(self) -> ItemsView[Any, Any]:
        """As they are now."""
        return self.copy().items()

    def values(self) -> ValuesView[Any]:
        """As they are now."""
        return self.copy().values()

    def update(self, *args: Any, **kwargs: Any) -> None:
        """As that of a dict."""
        self._ask("update", dict(*args, **kwargs))

    def __or__(self, other: Mapping[Any, Any]) -> dict[Any, Any]:
        return self.copy() | dict(other) if isinstance(other, Mapping) else NotImplemented

    def __ror__(self, other: Mapping[Any, Any]) -> dict[Any, Any]:
        return dict(other) | self.copy() if isinstance(other, Mapping) else NotImplemented

    def __ior__(self, other: Any) -> Dict:  # type: ignore[misc]
        self.update(other)
        return self

    def setdefault(self, key: Any, default: Any = None) -> Any:
        """As that of a dict."""
        return self._ask("setdefault", key, default)

    def pop(self, key: Any, *default: Any) -> Any:
        """Remove a key and return its value. If the value does not reach the caller, the entry is put back."""
        try:
            return self._remove(lambda value: self._ask("put_back", key, value), "pop", key)
        except KeyError:
            if not default:
                raise
            return default[0]

    def popitem(self) -> tuple[Any, Any]:
        """Remove and return the last entry. If the entry does not reach the caller, it is put back."""
        item: tuple[Any, Any] = self._remove(lambda item: self._ask("put_back_item", item), "popitem")
        return item

    def _remove(self, undo: Callable[[Any], object], method: str, *args: Any) -> Any:
        claim = Claim(self._actor, undo)
        try:
            return claim.call(method, *args)
        except BaseException:
            claim.roll_back()
            raise

    def clear(self) -> None:
        """As that of a dict."""
        self._ask("clear")

    def _state(self) -> str:
        return f"entries={self._glance('size')}"
