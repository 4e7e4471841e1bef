"""Sequential specifications for the linearizability checker: a register, a compare-and-swap register and a text.

A specification is deterministic: a state and an operation determine the next state and the response. States, arguments
and responses must be hashable, and are compared with Python's ``==``. A custom specification takes a few lines:

    class Counter(Specification):
        name = "counter"
        operations = {"add": int, "read": None}
        initial = 0

        def apply(self, state, operation, argument):
            return (state + argument, None) if operation == "add" else (state, state)

        def looks(self, operation, argument, response):
            return operation == "read"
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from bisect import bisect_left
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, ClassVar

UNSEEN = object()
READ, WRITE, APPEND = "read", "write", "append"
COMPARE_AND_SWAP, COMPARE_AND_SET = "compare_and_swap", "compare_and_set"


class Specification(ABC):
    """The behaviour of a data type when its operations run one at a time.

    Attributes:
        name: the data type's name in the header of a history file.
        operations: the type of each operation's argument, in a form that `msgspec.convert` accepts, or None if the
            operation takes no argument.
        initial: the state before the first operation.
    """

    name: ClassVar[str]
    operations: ClassVar[Mapping[str, Any]]
    initial: ClassVar[Any]

    @abstractmethod
    def apply(self, state: Any, operation: str, argument: Any) -> tuple[Any, Any]:
        """Return (new state, response) for an operation executed in ``state``."""

    def looks(self, operation: str, argument: Any, response: Any) -> bool:
        """Return whether an operation with this response is read-only in every state that gives this response.

        Overriding this method is optional. It speeds up the checker, which can linearize such an operation at once.
        """
        return False

    def overwrites(self, operation: str, argument: Any) -> bool:
        """Return whether an operation's resulting state and response are both independent of the previous state.

        Overriding this method is optional. It speeds up the checker, which need not order overwrites that no operation
        observed.
        """
        return False

    def silent(self, operation: str, argument: Any) -> bool:
        """Return whether an operation's response is independent of the state.

        Overriding this method is optional. It speeds up the checker, which need not order such operations if their
        effects are never observed.
        """
        return self.overwrites(operation, argument)

    def sight(self, answered: Sequence[tuple[str, Any, Any]]) -> Callable[[Any], Hashable]:
        """Return a function that merges the states which the history cannot tell apart, to shorten the search.

        Overriding this method is optional. By default, no states are merged.

        Args:
            answered: (operation, argument, response) for each operation in the history.

        Returns:
            A function of a state. It may return UNSEEN if no operation observes that state, and if neither these
            operations nor `silent` ones can turn it into an observed state except by overwriting it.
        """
        return lambda state: state


class Register(Specification):
    """A register: ``read`` returns the last value written, or None at first, and ``write`` returns None."""

    name = "register"
    operations: ClassVar[Mapping[str, Any]] = {READ: None, WRITE: Any}
    initial: ClassVar[Any] = None

    def apply(self, state: Any, operation: str, argument: Any) -> tuple[Any, Any]:
        return (argument, None) if operation == WRITE else (state, state)

    def looks(self, operation: str, argument: Any, response: Any) -> bool:
        return operation == READ

    def overwrites(self, operation: str, argument: Any) -> bool:
        return operation == WRITE

    def sight(self, answered: Sequence[tuple[str, Any, Any]]) -> Callable[[Any], Hashable]:
        found = {response for _, _, response in answered}
        for operation, argument, _ in answered:
            if operation in (COMPARE_AND_SWAP, COMPARE_AND_SET):
                found.add(argument[0])
            elif operation not in (READ, WRITE):  # A subclass added an operation, which might observe any state.
                return super().sight(answered)
        return lambda state: state if state in found else UNSEEN


class CompareAndSwapRegister(Register):
    """A register with ``compare_and_swap`` and ``compare_and_set``, which both take the pair (expected, new).

    ``compare_and_swap`` returns the old value, as in RDMA, and succeeded if that equals the expected value.
    ``compare_and_set`` returns only whether it succeeded, so a refused one does not reveal the old value.
    """

    name = "compare-and-swap-register"
    operations: ClassVar[Mapping[str, Any]] = {
        **Register.operations,
        COMPARE_AND_SWAP: tuple[Any, Any],
        COMPARE_AND_SET: tuple[Any, Any],
    }

    def apply(self, state: Any, operation: str, argument: Any) -> tuple[Any, Any]:
        if operation in (READ, WRITE):
            return super().apply(state, operation, argument)
        expected, new = argument
        found = state == expected
        return (new if found else state), (state if operation == COMPARE_AND_SWAP else found)

    def looks(self, operation: str, argument: Any, response: Any) -> bool:
        if operation == COMPARE_AND_SET:
            return response is False
        return operation == READ or (operation == COMPARE_AND_SWAP and response != argument[0])


class Text(Register):
    """A string register that starts empty and also supports ``append``. ``read`` returns the whole string."""

    name = "text"
    operations: ClassVar[Mapping[str, Any]] = {READ: None, WRITE: str, APPEND: str}
    initial = ""

    def apply(self, state: Any, operation: str, argument: Any) -> tuple[Any, Any]:
        return (state + argument, None) if operation == APPEND else super().apply(state, operation, argument)

    def silent(self, operation: str, argument: Any) -> bool:
        return operation != READ

    def sight(self, answered: Sequence[tuple[str, Any, Any]]) -> Callable[[Any], Hashable]:
        texts = sorted({response for operation, _, response in answered if isinstance(response, str)})

        def seen(state: str) -> Hashable:
            place = bisect_left(texts, state)
            return state if place < len(texts) and texts[place].startswith(state) else UNSEEN

        return seen


SPECIFICATIONS: tuple[Specification, ...] = (Register(), CompareAndSwapRegister(), Text())
