"""What another version of Python has pickled: code in it runs only there, and would end this process."""

from __future__ import annotations

from contextlib import suppress
from functools import wraps
from importlib import import_module
from types import CodeType, FunctionType
from typing import Any

from cloudpickle import cloudpickle

from rayrdma.replication.serde import pickling

REFUSED = "classes and functions of a script, and functions without a name, run only under the Python that stored them"


def expect_no_code(own: str | None) -> None:
    """From now on have no code of pickles but what modules have.

    Other code ends this process when it is called, or when `dumps` finds it.

    Args:
        own: the full name of the object's class. It was pickled whole if `replicated` hides it from its module.
            None: any class that is hidden so.
    """
    make_class, fill_class = cloudpickle._make_skeleton_class, cloudpickle._class_setstate
    make_function = cloudpickle._make_function

    def is_own(module: str, name: str) -> bool:
        if module == "__main__" or own is not None:
            return module != "__main__" and f"{module}.{name}" == own
        with suppress(ImportError):
            return hasattr(getattr(import_module(module), name, None), "_kind")
        return False

    @wraps(make_class)
    def find_class(kind: type, name: str, bases: Any, members: dict[str, Any], *others: Any) -> Any:
        if not is_own(members["__module__"], name):
            return make_class(kind, name, bases, members, *others)
        found = getattr(import_module(members["__module__"]), name)
        return getattr(found, "_kind", found)

    @wraps(fill_class)
    def leave_class(kind: type, state: Any) -> Any:
        return kind if is_own(kind.__module__, kind.__qualname__) else fill_class(kind, state)

    @wraps(make_function)
    def make_refusal(code: CodeType, *others: Any) -> FunctionType:
        refusal = _stored_by_another_python.__code__.replace(co_freevars=code.co_freevars)
        return make_function(refusal, *others)  # type: ignore[no-any-return]

    cloudpickle._make_skeleton_class, cloudpickle._class_setstate = find_class, leave_class
    cloudpickle._make_function = make_refusal


def dumps(value: Any) -> bytes:
    """A value by cloudpickle, whose code is all of this version of Python."""
    return without_code(pickling.dumps(value))


def without_code(data: bytes) -> bytes:
    """A pickle, if it has no code of another version of Python. Else this process ends."""
    if data.find(_stored_by_another_python.__name__.encode()) >= 0:
        raise SystemExit(REFUSED)
    return data


def _stored_by_another_python(*args: Any, **kwargs: Any) -> None:
    from rayrdma.actors.objects.code.cross_version import REFUSED  # it runs with the globals of another function

    raise SystemExit(REFUSED)
