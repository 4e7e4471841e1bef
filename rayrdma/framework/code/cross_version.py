"""Loads pickles that another version of Python wrote, without running their bytecode, which could crash the process."""

from __future__ import annotations

import marshal
from collections.abc import Iterable
from contextlib import suppress
from functools import wraps
from importlib import import_module
from importlib.util import MAGIC_NUMBER
from types import CodeType
from typing import Any

from cloudpickle import cloudpickle

from rayrdma.framework.core.serde.payloads import mentions
from rayrdma.framework.core.serde.state import dump_with_code
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.model.regions import ENCODE

FOREIGN_CODE_MESSAGE = (
    "lambdas, and classes and functions defined in a script, run only under the Python version that stored them"
)
_PICKLED_CODE = b"\x8c\x08CodeType"
"""How cloudpickle names the type of a code object."""


def forbid_pickled_code(own: str | None) -> None:
    """Patch cloudpickle so that this process never runs bytecode that another process has pickled.

    Each function that was pickled by value is loaded as a stub. Calling a stub raises `SystemExit`, and so does
    pickling one with `dumps`. The actor's class is imported from its module instead of being unpickled.

    Args:
        own: the dotted name of the actor's class. Even a module's class is pickled by value if the `replicated`
            decorator has replaced it in that module. None selects every class that the decorator has replaced.
    """
    make_class, fill_class = cloudpickle._make_skeleton_class, cloudpickle._class_setstate
    builtin_type = cloudpickle._builtin_type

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

    @wraps(builtin_type)
    def find_type(name: str) -> Any:
        # Even the constructor of a code object interprets its bytecode. Its last but one argument is co_freevars.
        return (lambda *fields: _stub(fields[-2])) if name == "CodeType" else builtin_type(name)

    cloudpickle._make_skeleton_class, cloudpickle._class_setstate = find_class, leave_class
    cloudpickle._builtin_type = find_type
    # What this process pickles must remain loadable, and recognizable among the pickles that it only passes on.
    cloudpickle.Pickler.dispatch_table[CodeType] = _reduce_own_code


def _reduce_own_code(code: CodeType) -> tuple[Any, ...]:
    return load_code, (marshal.dumps(code), MAGIC_NUMBER, code.co_freevars)


def load_code(marshalled: bytes, magic: bytes, free_variables: tuple[str, ...]) -> CodeType:
    """Return some code, or a stub if it has other bytecode. Stored pickles refer to this function by name."""
    code: CodeType = marshal.loads(marshalled) if magic == MAGIC_NUMBER else _stub(free_variables)
    return code


def _stub(free_variables: tuple[str, ...]) -> CodeType:
    return _stored_by_another_python.__code__.replace(co_freevars=free_variables)


def check_no_foreign_calls(outbox: Outbox, suspended: Iterable[bytes] = ()) -> None:
    """Raise `SystemExit` if a pending call has foreign code, which a replica or a worker would load later.

    Args:
        suspended: the packed arguments of the actor's suspended calls.
    """
    due = [[*messages] for messages in outbox.due.values()]
    for data in ENCODE((due, [*outbox.timers.values()], outbox.calls.stored())), *suspended:
        if has_pickled_code(check_no_foreign_code(data)):
            raise SystemExit(
                "a pending call or message has the bytecode of a task or a lambda; run the actor with the Python that "
                "stored it, until that has finished or is cancelled"
            )


def has_pickled_code(data: bytes) -> bool:
    """Return whether a pickle contains bytecode."""
    return mentions(data, _PICKLED_CODE)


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
    from rayrdma.framework.code.cross_version import FOREIGN_CODE_MESSAGE

    raise SystemExit(FOREIGN_CODE_MESSAGE)
