"""Locks that an exception from a signal handler, such as that of Ctrl-C, cannot leave locked.

Python 3.14 runs signal handlers after a built-in ``__enter__`` has returned, but before the ``with`` statement protects
its block. Earlier and later versions do not.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any


class InterruptSafe:
    """A wrapper of a lock for ``with`` statements that may run on a program's main thread."""

    # The lock's own ``__exit__`` is used, because a handler could run at the start of a Python function.
    __slots__ = "__exit__", "_entries"
    __exit__: Callable[..., Any]

    def __init__(self, lock: AbstractContextManager[Any]) -> None:
        self.__exit__ = lock.__exit__
        self._entries = iter(lock.__enter__, object())

    def __enter__(self) -> None:
        for _ in self._entries:  # unlike a call, a loop's step is not followed by a check for signals
            return
