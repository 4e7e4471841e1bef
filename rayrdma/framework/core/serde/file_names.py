"""Keeps the file names of pickled functions, which cloudpickle erases since its version 3.1.3.

Tracebacks and the status show them, and the version of a script's class is a hash of the source that they lead to.
"""

from __future__ import annotations

from types import CodeType
from typing import Any

import cloudpickle

ERASED = "<dynamic-code>"

_cloudpickle_reducer = cloudpickle.Pickler.dispatch_table[CodeType]


def _reduce_code(code: CodeType) -> tuple[Any, ...]:
    constructor, fields = _cloudpickle_reducer(code)
    return constructor, tuple(code.co_filename if type(each) is str and each == ERASED else each for each in fields)


def keep_file_names() -> None:
    """Make cloudpickle write code objects as its earlier versions and Ray's copy do."""
    if cloudpickle.Pickler.dispatch_table[CodeType] is _cloudpickle_reducer:  # `forbid_pickled_code` installs another
        cloudpickle.Pickler.dispatch_table[CodeType] = _reduce_code
