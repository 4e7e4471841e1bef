"""A `functools.cached_property` that takes no lock, as in Python 3.12 and later."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any, TypeVar

T = TypeVar("T")

if sys.version_info >= (3, 12):
    cached_property = functools.cached_property
else:

    class cached_property(functools.cached_property[T]):
        """A cached property without the lock that Python 3.11 shares among all instances of a class.

        A child process that is forked while another thread holds that lock would wait for it forever.
        """

        def __init__(self, func: Callable[[Any], T]) -> None:
            super().__init__(func)
            self.lock = nullcontext()
