"""Changes built-in classes, which Python does not allow."""

from __future__ import annotations

import ctypes
import gc


def set_member(cls: type, name: str, value: object) -> None:
    """Set an attribute of a class, even of a built-in one."""
    gc.get_referents(vars(cls))[0][name] = value
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(cls))
