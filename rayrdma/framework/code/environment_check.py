"""Refuses a constructor that relies on the creator's process: on its hash seed, its variables or its directory.

The functions in question are replaced while a constructor runs. Comparing the process before and after would blame the
constructor for what other threads do meanwhile.
"""

from __future__ import annotations

import builtins
import dis
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from numbers import Number
from os import chdir, environ, fsdecode, getcwd  # the real ones even in a simulation, because the user's code uses them
from types import FrameType, FunctionType, ModuleType
from typing import Any

from rayrdma.framework.code.packages import is_installed, package_of
from rayrdma.framework.determinism.callers import CONSTRUCTOR_MODULE
from rayrdma.framework.determinism.patches import Patch, PatchGroup, replace_attribute
from rayrdma.model.errors import UsageError

_hash = builtins.hash


@dataclass
class _Findings:
    """What one constructor has done so far.

    Attributes:
        variables: the earlier value of each variable that it has set or removed.
        directory: the directory that it has left, if any.
        local_hashes: how many hashes have depended on this process, including those that do no harm.
        hashed: the type of the first value whose hash the user's code has got, if that depends on this process.
    """

    cls: type
    variables: dict[str, str | None] = field(default_factory=dict)
    directory: str = ""
    local_hashes: int = 0
    hashed: str = ""


_FINDINGS: ContextVar[_Findings] = ContextVar("the findings about the running constructor")


@contextmanager
def refusing_local_dependence(cls: type) -> Iterator[None]:
    """Run a constructor in the ``with`` block, and undo its changes to the variables and the directory.

    Raises:
        UsageError: the methods would see other hashes, variables or another directory than the constructor.
    """
    findings = _Findings(cls)
    token = _FINDINGS.set(findings)
    try:
        with _PATCHES.applied():
            yield
    finally:
        _FINDINGS.reset(token)
        changed = {name: old for name, old in findings.variables.items() if environ.get(name) != old}
        for name, old in changed.items():
            environ.pop(name, None)
            environ.update({} if old is None else {name: old})
        if has_moved := findings.directory not in ("", findings.directory and getcwd()):
            chdir(findings.directory)
    if changed:
        action = f"changes {', '.join(sorted(changed))} in os.environ"
        remedy = 'pass runtime_env={"env_vars": {...}} instead'
    elif has_moved:
        action, remedy = "changes the working directory", "keep an absolute path in self instead"
    elif findings.hashed:
        action = f"calls hash() on a {findings.hashed}, whose hash differs between processes"
        remedy = "use zlib.crc32 or hashlib instead, or do that work in a method"
    else:
        return
    raise UsageError(f"{cls.__name__}.__init__ {action}, but runs in this process and not in the actor's; {remedy}")


def _callers(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame and its callers, up to the constructor."""
    while frame is not None and frame.f_globals.get("__name__") != CONSTRUCTOR_MODULE:
        yield frame
        frame = frame.f_back


def _is_importing(frame: FrameType) -> bool:
    """Return whether a frame is part of an import, which the replicas repeat when they need that module."""
    return any(each.f_code.co_name == "<module>" for each in _callers(frame))


def _is_users(frame: FrameType, cls: type) -> bool:
    module = str(frame.f_globals.get("__name__"))
    return module in ("__main__", cls.__module__) or not is_installed(module)


def watched_hash(value: Any, /) -> int:
    """Take the place of ``hash``. A constructor may keep it in an attribute, so stored pickles may name it."""
    if (findings := _FINDINGS.get(None)) is None or findings.hashed:
        return _hash(value)
    earlier = findings.local_hashes
    result = _hash(value)
    if findings.local_hashes != earlier or _has_local_hash(value):
        findings.local_hashes += 1
        if _keeps_hash(sys._getframe(1), findings.cls):
            findings.hashed = type(value).__name__
    return result


def _has_local_hash(value: Any) -> bool:
    """Return whether a hash depends on the process. A ``__hash__`` in Python shows that by its own calls."""
    if isinstance(value, tuple | frozenset):
        return any(map(_has_local_hash, value))
    return not isinstance(value, Number) and not isinstance(type(value).__hash__, FunctionType)


def _keeps_hash(frame: FrameType, cls: type) -> bool:
    """Return whether the user's code may keep a hash. A dict or a set computes its hashes again when it is loaded."""
    if frame.f_code.co_name == "__hash__" or any(each.f_code.co_name == "__hash__" for each in _callers(frame)):
        return False
    if not _is_users(frame, cls) or _is_importing(frame):
        return False
    later = (step for step in dis.get_instructions(frame.f_code) if step.offset > frame.f_lasti)
    return next((step.opname for step in later if step.opname != "CALL"), "") != "POP_TOP"  # a test of hashability


def _set_variable(original: Callable[..., None], key: bytes, *value: bytes) -> None:
    """Take the place of ``os.putenv`` and ``os.unsetenv``, which ``os.environ`` calls before it changes."""
    if (findings := _FINDINGS.get(None)) is not None:
        name = fsdecode(key)
        frames = _callers(sys._getframe(1))
        frame = next((each for each in frames if _package_of(each) not in sys.stdlib_module_names), None)
        if frame is not None and not _is_importing(frame) and _is_for_user(frame, name, findings.cls):
            findings.variables.setdefault(name, environ.get(name))
    original(key, *value)


def _package_of(frame: FrameType) -> str:
    return package_of(str(frame.f_globals.get("__name__")))


def _is_for_user(frame: FrameType, name: str, cls: type) -> bool:
    """Return whether the user sets a variable, perhaps through ``load_dotenv``, and not a library for itself."""
    if _is_users(frame, cls):
        return True
    return _package_of(frame) not in ("ray", "rayrdma") and name not in frame.f_code.co_consts


def _change_directory(original: Callable[[Any], None], path: Any) -> None:
    if (findings := _FINDINGS.get(None)) is not None and not _is_importing(sys._getframe(1)):
        findings.directory = findings.directory or getcwd()
    original(path)


def _os_patches(module: ModuleType) -> list[Patch]:
    watchers: dict[str, Callable[..., None]] = {
        "putenv": _set_variable,
        "unsetenv": _set_variable,
        "chdir": _change_directory,
    }
    return [replace_attribute(module, name, partial(each, getattr(module, name))) for name, each in watchers.items()]


_PATCHES = PatchGroup({"builtins": lambda module: [replace_attribute(module, "hash", watched_hash)], "os": _os_patches})
