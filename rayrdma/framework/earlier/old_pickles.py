"""Loads the states that release 5ff93e9 has stored with an exception that pickle cannot recreate."""

from __future__ import annotations

import pickle
from io import BytesIO
from typing import Any, ClassVar

from rayrdma.framework.core.serde.pickling import recreate_exception


def load_repairing(data: bytes) -> Any:
    """Load a pickle whose exceptions were written by a standard pickler and fail to load. This is a slow fallback."""
    return _RepairingUnpickler(BytesIO(data)).load()


class _RepairingUnpickler(pickle._Unpickler):
    stack: list[Any]

    def _load_reduce(self) -> None:
        args, function = self.stack.pop(), self.stack[-1]
        try:
            self.stack[-1] = function(*args)
        except TypeError:
            if not (isinstance(function, type) and issubclass(function, BaseException)):
                raise
            self.stack[-1] = recreate_exception(function, args)

    dispatch: ClassVar[dict[int, Any]] = {**pickle._Unpickler.dispatch, pickle.REDUCE[0]: _load_reduce}
