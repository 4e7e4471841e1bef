"""Loads pickles that another version of Python wrote, without running their bytecode, which could crash the process."""

from __future__ import annotations

from contextlib import suppress
from functools import wraps
from importlib import import_module
from types import CodeType, FunctionType
from typing import Any

from cloudpickle import cloudpickle

from rayrdma.replication.serde.payloads import mentions
from rayrdma.replication.serde.state import dump_with_code

FOREIGN_CODE_MESSAGE = (
    "lambdas, and classes and functions defined in a script, run only under the Python version that stored them"
)


def forbid_pickled_code(own: str | None) -> None:
    """Patch cloudpickle so that this process never runs bytecode from a pickle, only code from imported modules.

    Each function that was pickled by value is loaded as a stub. Calling a stub raises `SystemExit`, and so does
    pickling one with `dumps`. The actor's class is imported from its module instead of being unpickled.

    Args:
        own: the dotted name of the actor's class. Even a module's class is pickled by value if the `replicated`
            decorator has replaced it in that module. None selects every class that the decorator has replaced.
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
    """Pickle a value with cloudpickle. Raise `SystemExit` if it contains a function from another version of Python."""
    return check_no_foreign_code(dump_with_code(value))


def check_no_foreign_code(data: bytes) -> bytes:
    """Return a pickle unchanged, or raise `SystemExit` if it contains the stub of another Python version's function."""
    if mentions(data, _stored_by_another_python.__name__.encode()):
        raise SystemExit(FOREIGN_CODE_MESSAGE)
    return data


def _stored_by_another_python(*args: Any, **kwargs: Any) -> None:
    # Imported here because this stub runs with the globals of the function that it replaces.
    from rayrdma.actors.replicated.code.cross_version import FOREIGN_CODE_MESSAGE

    raise SystemExit(FOREIGN_CODE_MESSAGE)
