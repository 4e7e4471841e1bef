"""Notices that a command may have left something in the state that its copies would not keep, at any size.

Those are a ``weakref.finalize``, an object with ``__del__``, and a Ray task with a credential. Each has a sign that
costs next to nothing. Only if there is one, the state is searched.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile
from types import FrameType, ModuleType
from typing import Any
from weakref import finalize, ref

from rayrdma.framework.core.serde.conversion import refers_to
from rayrdma.framework.core.serde.finalizers import DISARMED_CLASSES, is_users_finalizer
from rayrdma.framework.core.serde.references import TASK_CHECKS
from rayrdma.framework.core.serde.refusals import collecting_losses, first_new_loss
from rayrdma.framework.core.serde.state import has_own_finalizer, portable_pieces
from rayrdma.framework.core.state_machine.context import current_context
from rayrdma.framework.determinism.reference_counts import count_references
from rayrdma.framework.watch.garbage import Garbage
from rayrdma.model.source_location import is_library_file

CREATE_TASK_DEFINITIONS = "options", "_make_remote"
"""The functions of Ray that return a task or an actor's class with other options."""
FINALIZER_ADVICE = "which would never run after a restart; clean up in a method or in __ray_shutdown__ instead"
_REGISTRY: dict[finalize[Any, Any], Any] = vars(finalize)["_registry"]
"""The finalizers that have yet to run, the oldest first."""


def newest_finalizer() -> int:
    """Return the serial number of the newest ``weakref.finalize`` that has yet to run, or -1."""
    try:
        return int(next(reversed(_REGISTRY.values())).index) if _REGISTRY else -1
    except (RuntimeError, StopIteration):  # another thread has just changed the registry
        return newest_finalizer()


def cancel_finalizers(after: int, instances: list[Any]) -> str:
    """Cancel the user's newer finalizers of parts of these instances. Return the class name of such a part, if any."""
    name = ""
    for finalizer, _ in takewhile(lambda each: each[1].index > after, reversed(_REGISTRY.copy().items())):
        owner, *_ = finalizer.peek() or (None,)
        if is_users_finalizer(finalizer):
            with suppress(Exception):  # a state that cannot be pickled is refused for that
                if any(owner is each or refers_to(each, owner) for each in instances):
                    finalizer.detach()
                    name = type(owner).__name__
    return name


class Leftovers:
    """The signs in the commands of one class of actors."""

    def __init__(self, cls: type) -> None:
        self._cls, self.garbage = cls, Garbage(cls)
        self._instances: dict[int, Any] = {}  # the actors that the command has called
        self._newest = -1
        self._created: list[Callable[[], object]] = []  # each returns None if its object cannot be in the state
        # Each instance refers to its class, so this counts them, even those that no Python code has created.
        self._references: dict[type, int] = {}
        self._seen_modules: set[int] = set()

    def begin(self) -> None:
        """Record that a function of the running actor is about to be called."""
        if self.garbage.kinds:
            self.garbage.begin()
        if not self._instances:
            self._newest = newest_finalizer()
            if self._references:  # the command's arguments exist already, so the earlier count may be the right one
                self._references = {kind: min(count, self._references[kind]) for kind, count in self._count().items()}
        if (context := current_context(None)) is not None:
            self._instances[id(context.value)] = context.value

    def _count(self) -> dict[type, int]:
        return {kind: count_references(kind) for kind in self._references}

    def add_classes(self, frame: FrameType) -> None:
        """Count the instances of the classes with ``__del__`` that a function's module knows, or that it sets up."""
        known = []
        if id(frame.f_globals) not in self._seen_modules:
            self._seen_modules.add(id(frame.f_globals))
            known = [*frame.f_globals.values()]
            modules = [each for each in known if type(each) is ModuleType]
            for namespace in map(vars, modules):
                known += [] if is_library_file(str(namespace.get("__file__") or "")) else [*namespace.values()]
        if frame.f_code.co_name == "__init__":
            known.append(type(frame.f_locals.get("self")))
        classes = (each for each in known if issubclass(type(each), type) and each not in self._references)
        new = [each for each in classes if has_own_finalizer(each) and each not in (self._cls, *DISARMED_CLASSES)]
        self._references |= dict.fromkeys(new, 0)  # the command may have created an instance already
        self.garbage.add(new, frame)
        # This reports what the state holds already, as a stored one may, so that the command is not blamed for it.
        for instance in self._instances.values() if new else ():
            with suppress(Exception):
                portable_pieces(instance)

    def add_task_definition(self, definition: Any) -> None:
        """Watch a result of one of `CREATE_TASK_DEFINITIONS`."""
        if any(check(definition) for check in (each(type(definition)) for each in TASK_CHECKS) if check):
            self._created.append(ref(definition))

    def add_instance(self, instance: Any) -> None:
        """Watch an object that is being set up. The count misses it if it takes the place of its class in the state."""
        if type(instance) in self._references:
            if self._created and self._created[-1]() is None:  # a loop may create millions
                self._created.pop()
            # An object with slots may have no weak references, and then counts as a survivor.
            self._created.append(ref(instance) if type(instance).__weakrefoffset__ else object)

    def end(self) -> str:
        """End a command. Return what it has left, as the object of "it changes" with the remedy; empty if nothing."""
        instances, self._instances = self._instances, {}
        if newest_finalizer() > self._newest and (owner := cancel_finalizers(self._newest, [*instances.values()])):
            return f"its process with a weakref.finalize of a {owner}, {FINALIZER_ADVICE}"
        if not (self._created or self._references):
            return ""
        created, before = self._created, [*self._references.values()]
        self._created, counts = [], [*self._count().values()]
        if any(each() is not None for each in created) or any(map(int.__gt__, counts, before)):
            with collecting_losses() as losses, suppress(Exception):
                for instance in instances.values():
                    portable_pieces(instance)
            if loss := first_new_loss(losses):
                return f"the state so that {loss}"
            counts = [*self._count().values()]  # pickling fills caches with classes
        self._references = dict(zip(self._references, counts, strict=True))
        return ""
