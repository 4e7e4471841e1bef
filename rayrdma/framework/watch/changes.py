"""Records what one command could change outside its instance, and then finds and undoes the changes (rule E8)."""

from __future__ import annotations

import math
from asyncio import _get_running_loop
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from os import environ
from typing import Any

from rayrdma.framework.code.library_options import changed_options, read_options
from rayrdma.framework.core.serde.process_settings import Setting, changed_settings, read_settings
from rayrdma.framework.watch.known import Origin
from rayrdma.framework.watch.named_values import Variable
from rayrdma.framework.watch.outside_state import MAX_ALWAYS_COMPARED, MISSING, Contents, Place, is_cache
from rayrdma.framework.watch.summaries import fingerprint

_VARIABLE_REMEDY = (
    "keep the value in self (a copy.deepcopy, if it starts as a global), load it with functools.cache, "
    "or put 'cache' in the name of a cache"
)
_CONTEXT_REMEDY = "keep the value in self, or reset the variable before the method returns"
_RESET = object()
_left_set: set[ContextVar[Any]] = set()
"""The variables that a refused call has set first. Only the token that it has dropped could unset them."""
_left_changed: dict[tuple[int, frozenset[int]], Any] = {}
"""The values whose change could not be undone, by their id and the lines that have named them. A retry of
``ARRAY[0] = 1`` changes nothing in this process, but must be refused again."""


class Changes:
    """The values outside the instance that a command has reached, as they were before it could change them.

    Args:
        flag: is called with a change that may be harmless, so that the command is only replicated by state.
        may_store: whether to `expect_store` from the start.
    """

    def __init__(self, flag: Callable[[str], None], may_store: bool) -> None:
        self._flag = flag
        self._variables: dict[tuple[int, str], tuple[Place, Any]] = {}
        self._labels: dict[Contents, str] = {}
        self._named: dict[tuple[int, frozenset[int]], tuple[Contents, str]] = {}  # by the keys of `_left_changed`
        self._fingerprints: dict[int, tuple[Contents, str, Any, object]] = {}  # by the id of the part
        self._own_of_libraries: dict[int, tuple[str, Any, object]] = {}  # likewise, those that only flag
        self._options: dict[str, dict[str, Setting]] = {}  # by package
        self.may_view_tensor = False
        self._compared: set[Contents] = set()  # of the others, only the signs are compared
        self.released: list[Contents] = []  # those to compare as soon as a function starts that may store
        self.own_queues: list[Callable[[], object]] = []  # weak references to those that the command has created
        self._may_store = may_store
        self._context_variables: dict[ContextVar[Any], Any] = {}
        self._settings: tuple[dict[str, Setting], dict[str, str]] | None = None

    def add_variable(self, key: tuple[int, str], place: Place, value: Any) -> None:
        """Record a variable's value, unless that is known from earlier in the command."""
        self._variables.setdefault(key, (place, value))

    def add_contents(self, contents: Contents, variable: Variable, is_new: bool) -> None:
        """Watch a variable's value. Unless its record is new, a read or another thread may have changed it since."""
        self._named[id(contents.value), variable.lines] = contents, variable.place.label
        if contents not in self._labels:
            if not (is_new or contents.has_same_signs()):
                contents.record()
                is_new = True
            self._labels[contents] = variable.place.label
        if contents in self._compared:
            return
        is_released = variable.to_release < contents.depth or contents.depth == math.inf
        is_small = contents.size <= MAX_ALWAYS_COMPARED
        if variable.to_store < contents.depth or (is_released and (is_small or self._may_store)):
            self._compare(contents, is_new)
        elif is_released:
            self.released.append(contents)

    def add_stored_objects(self, contents: Contents, variable: Variable) -> None:
        """Record the libraries' objects in a value in full. If the user's code stores into it, a change is no cache."""
        if not (variable.is_named_by_user or variable.place.origin is Origin.USER):
            for part in contents.opaque + contents.tensors:
                if id(part) not in self._own_of_libraries:
                    self._own_of_libraries[id(part)] = variable.place.label, part, fingerprint(part)
            return
        self._named[id(contents.value), variable.lines] = contents, variable.place.label
        self._add_fingerprints(contents, variable.place.label, contents.opaque + contents.tensors)

    def _add_fingerprints(self, contents: Contents, label: str, parts: list[Any]) -> None:
        for part in parts:
            if id(part) not in self._fingerprints:
                self._fingerprints[id(part)] = contents, label, part, fingerprint(part)

    def add_viewed_tensors(self) -> None:
        """Record the tensors in full, if the command may store into a view that does not count its changes."""
        for contents, label in self._labels.items() if self.may_view_tensor and self._may_store else ():
            self._add_fingerprints(contents, label, contents.tensors)

    def expect_store(self) -> None:
        """Note that a function starts which may change whatever it gets hold of."""
        self._may_store = True
        while self.released:
            if (contents := self.released[-1]) not in self._compared:
                self._compare(contents, is_new=False)
            self.released.pop()

    def expect_store_into(self, value: Any) -> None:
        """Note that a function starts which may change an argument."""
        for contents in self.released:
            if contents not in self._compared and contents.holds(value):
                self._compare(contents, is_new=False)

    def expect_change_of(self, value: Any) -> None:
        """Note that the user's code calls a library's method whose name says that it changes its object."""
        for contents, label in self._labels.items():
            if contents.holds(value) and any(each is value for each in contents.opaque):
                self._add_fingerprints(contents, label, [value])

    def unset_attributes(self, name: str) -> list[Place]:
        """Return the attributes of the compared objects that have some name, and may be set up on first use."""
        return [
            place._replace(label=self._labels[contents])
            for contents in self._compared
            for place in contents.users.attributes_named(name)
            if (place.read() is None or place.read() is MISSING) and not is_cache(name)
        ]

    def _compare(self, contents: Contents, is_new: bool) -> None:
        # No code of this command can have changed its items yet, but it may have changed a sign.
        if not (is_new or contents.has_same_items()) and contents.has_same_signs():
            contents.record()
        self._compared.add(contents)

    def add_context_variable(self, variable: ContextVar[Any], is_reset: bool) -> None:
        """Record a context variable that is about to be set or reset."""
        if _get_running_loop() is not None:  # each call of an async actor has a context of its own
            return
        if variable in _left_set:
            self._context_variables[variable] = _RESET if is_reset else MISSING
        elif variable not in self._context_variables and not is_reset:
            self._context_variables[variable] = MISSING
            with suppress(LookupError):
                self._context_variables[variable] = variable.get()

    def add_settings(self) -> None:
        """Record the settings of the process, because one may be about to change."""
        self._settings = self._settings or (read_settings(), dict(environ))

    def add_options(self, package: str) -> None:
        """Record the options of a package, for the same reason."""
        if package not in self._options:
            self._options[package] = read_options(package)

    def undo(self) -> str:
        """Undo the changes, and return the first with its remedy."""
        if self.own_queues and any(each() is not None for each in self.own_queues):
            self._flag("leaves a queue, which another thread may read")
        changes = self._undo_settings() if self._settings else []
        for package, options in self._options.items():
            changes += _restore(changed_options(options, package))
        for label in self._undo_variables():
            changes.append(f"{label}, which is not replicated; {_VARIABLE_REMEDY}")
        if self._context_variables:
            changes += self._undo_context_variables()
        return changes[0] if changes else ""

    def _undo_variables(self) -> list[str]:
        changed = []
        for place, before in self._variables.values():
            if place.has_changed(before):
                if place.origin is Origin.USER:
                    place.write(before)
                    changed.append(place.label)
                else:  # it may be a cache or a counter, so only the result of this call has to be kept
                    self._flag(f"changes {place.label}")
        for contents, label in self._labels.items():
            if not (contents.has_same_signs() and (contents not in self._compared or contents.has_same_items())):
                changed += [label] * contents.users.has_changed(undoes=True)
                if not contents.users.has_same_checksums():
                    self._leave_changed(contents)
                if contents.libraries.has_changed(undoes=False):
                    self._flag(f"changes a library's object in {label}")
        for contents, label, part, before in self._fingerprints.values():
            if fingerprint(part) != before:
                changed.append(label)
                self._leave_changed(contents)
        for label, part, before in self._own_of_libraries.values():
            if fingerprint(part) != before:
                self._flag(f"changes a library's object in {label}")
        if _left_changed:
            changed += [label for key, (_, label) in self._named.items() if key in _left_changed]
        return changed

    def _leave_changed(self, contents: Contents) -> None:
        _left_changed.update({key: each.value for key, (each, _) in self._named.items() if each is contents})

    def _undo_context_variables(self) -> list[str]:
        changes = []
        for variable, before in self._context_variables.items():
            if before is not _RESET and variable.get(before) is not before:
                _left_set.add(variable) if before is MISSING else variable.set(before)
                changes.append(f"the context variable {variable.name}, which is not replicated; {_CONTEXT_REMEDY}")
        return changes

    def _undo_settings(self) -> list[str]:
        assert self._settings is not None
        settings, environment = self._settings
        changes = _restore(changed_settings(settings))
        for name in sorted({*environment, *environ}):
            if (before := environment.get(name)) != environ.get(name):
                environ.pop(name) if before is None else environ.update({name: before})
                changes.append("os.environ, which is not replicated; set the variable in the actor's runtime_env")
        return changes


def _restore(changed: dict[str, Setting]) -> list[str]:
    for setting in changed.values():
        setting.restore()
    return [f"{name}, which is not replicated; {setting.remedy}" for name, setting in changed.items()]
