"""Decides from the call stack whether a patched function was called on behalf of the user's method.

Much that happens during a method happens on one replica only: a first import, a log record, the loading of a pooled
actor. Such work must neither advance the method's clock nor use up its random numbers, and is no effect of the method.
"""

from __future__ import annotations

from collections.abc import Iterator
from sys import _getframe
from types import FrameType

from rayrdma.framework.earlier.names import current_name

CONSTRUCTOR_MODULE = "rayrdma.framework.construction.constructor"
_RUNNERS = (
    *(f"rayrdma.framework.core.{package}." for package in ("state_machine", "coroutines")),
    CONSTRUCTOR_MODULE,
    "rayrdma.framework.watch.hook",
)
"""The modules that call the user's methods and constructors."""
_FRAMES = "rayrdma.framework.core.coroutines.frames."
"""The package among those that only copies and inspects coroutines."""
_TRANSPARENT = "rayrdma.framework.determinism.", "rayrdma.framework.core.serde.conversion"
"""The modules of rayrdma that pass a call on: these patches, and the conversion of a state in an upgrade."""
_IMPORTS = "importlib", "_frozen_importlib", "_frozen_importlib_external", "zipimport"
PER_PROCESS_WORK = *_IMPORTS, "logging", "warnings", "_py_warnings", "linecache", "ray"
"""The packages whose work, including whatever they call, differs between replicas."""

_USER, _RUNNER, _SKIP, _OTHER_WORK, _OTHER_IF_DIRECT = range(5)


class CallerRule(dict[str, int]):
    """A rule for which calls count as the method's. It caches the role of each module.

    Args:
        excluded: the top-level packages whose calls do not count, even through other code. rayrdma is always one.
        excluded_if_direct: the top-level packages whose own calls do not count, but whose callbacks do.
    """

    def __init__(self, excluded: tuple[str, ...] = (), excluded_if_direct: tuple[str, ...] = ()) -> None:
        self._roles = dict.fromkeys(excluded_if_direct, _OTHER_IF_DIRECT)
        self._roles |= dict.fromkeys(("rayrdma", *excluded), _OTHER_WORK)

    def __missing__(self, module: str) -> int:
        name = current_name(str(module))
        if name.startswith(_RUNNERS) and not name.startswith(_FRAMES):
            role = _RUNNER
        else:
            role = _SKIP if name.startswith(_TRANSPARENT) else self._roles.get(name.partition(".")[0], _USER)
        self[module] = role
        return role

    def excludes(self, module: str) -> bool:
        """Return whether nothing counts that a module's functions do, or call."""
        return self[module] == _OTHER_WORK

    def is_method_calling(self, frame: FrameType | None = None) -> bool:
        """Return whether a call, by default the current one, counts. It never does on a thread of the method."""
        frame = frame or _getframe(1)
        has_user_frame = False
        while frame is not None:
            role = self[frame.f_globals.get("__name__", "")]
            if role == _USER:
                has_user_frame = True
            elif role == _RUNNER:
                return has_user_frame
            elif role == _OTHER_WORK or (role == _OTHER_IF_DIRECT and not has_user_frame):
                return False
            frame = frame.f_back
        return False

    def method_frames(self, frame: FrameType | None = None) -> Iterator[FrameType]:
        """Yield the frames of the running method and of the functions that it has called, innermost first."""
        frame = frame or _getframe(1)
        while frame is not None and (role := self[frame.f_globals.get("__name__", "")]) != _RUNNER:
            if role == _USER:
                yield frame
            frame = frame.f_back
