"""Substituting the simulated world for the real one, in the framework's modules only.

The framework calls ``time``, ``os``, ``socket`` and ``ray`` directly, so that a live call pays for no indirection.
During a simulation, those names in the framework's modules point to facades instead. Other libraries and the test
runner keep the real modules.
"""

from __future__ import annotations

import importlib
import pkgutil
import sys
from collections.abc import Callable, Iterable
from functools import cache, partial
from itertools import compress
from operator import setitem
from types import FunctionType, ModuleType
from typing import Any

from rayrdma.process_state import DECLARED
from rayrdma.testing.world.kernel import Kernel, Process

LINKED_PACKAGES = (
    *("rayrdma.framework", "rayrdma.system.process", "rayrdma.system.ray_support"),
    *("rayrdma.transports.blobs", "rayrdma.transports.shm"),
)
UNLINKED = "rayrdma.framework.ui", "rayrdma.framework.earlier.snapshot_folder", "rayrdma.framework.common.forked_call"
"""The prefixes of the modules in those packages that no actor runs, or that need the real operating system."""
LINKED_MODULES = (
    *(f"rayrdma.transports.{name}" for name in ("ownership", "sealed", "service", "tcp", "wire_format")),
    *(f"rayrdma.transports.{name}" for name in ("local_socket", "message_stream", "shared_space")),
    "rayrdma.system.needs",
)
_MISSING = object()


class NotSimulated(BaseException):
    """The framework used a function that has no simulated counterpart. No retry loop may swallow this error."""


class Facade(ModuleType):
    """A stand-in for a module. Constants and exception classes pass through; functions must be replaced or allowed."""

    def __init__(self, real: ModuleType) -> None:
        super().__init__(real.__name__)
        self._real = real

    def __getattr__(self, name: str) -> object:
        value = getattr(self._real, name)
        if callable(value) and not (isinstance(value, type) and issubclass(value, BaseException)):
            raise NotSimulated(f"{self.__name__}.{name} is not simulated; replace or allow it in rayrdma.testing.world")
        setattr(self, name, value)
        return value

    def __reduce__(self) -> tuple[Callable[[str], ModuleType], tuple[str]]:
        """Pickle as the real module, for a class of a linked test module that is pickled by value."""
        return importlib.import_module, (self.__name__,)


@cache
def framework_modules() -> tuple[ModuleType, ...]:
    """Import and return the modules that run in the simulated world."""
    names = list(LINKED_MODULES)
    for package in LINKED_PACKAGES:
        names += (
            found.name for found in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}.")
        )
    return tuple(importlib.import_module(name) for name in names if not name.startswith(UNLINKED))


class Linker:
    """Collects the substitutions of the world's parts, applies them in `link`, and undoes them in `unlink`.

    Attributes:
        adapt_state: converts each value that is created for a ``per_process`` declaration.
    """

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._modules = framework_modules()
        self._substitutes: dict[int, tuple[object, object]] = {}  # the real object is kept, so that its id stays valid
        self._facades: dict[str, Facade] = {}
        self._undo: list[Callable[[], object]] = []
        self._state_locations: list[tuple[Callable[[], object], list[tuple[dict[str, Any], str]]]] = []
        self._state_namespaces: list[dict[str, Any]] = []
        self._state_names: list[str] = []
        self.adapt_state: Callable[[object], object] = lambda value: value

    def facade(self, module: ModuleType) -> Facade:
        """Return the stand-in for a module. The stand-in for a submodule is an attribute of its parent's."""
        if module.__name__ not in self._facades:
            self._facades[module.__name__] = facade = Facade(module)
            self.substitute(module, facade)
            parent, _, name = module.__name__.rpartition(".")
            if parent:
                setattr(self.facade(sys.modules[parent]), name, facade)
        return self._facades[module.__name__]

    def replace(self, module: ModuleType, name: str, fake: object) -> None:
        """Replace ``module.name`` for the framework, also where it was imported with ``from module import name``."""
        setattr(self.facade(module), name, fake)
        if callable(real := getattr(module, name, None)):
            self.substitute(real, fake)

    def allow(self, module: ModuleType, *names: str) -> None:
        """Let the framework call these real functions, which must be deterministic and must not block."""
        for name in names:
            setattr(self.facade(module), name, getattr(module, name))

    def substitute(self, real: object, fake: object) -> None:
        """Replace every global of the framework's modules that is the object `real`."""
        self._substitutes[id(real)] = real, fake
        # A module may have imported a function of Ray before the guard wrapped it.
        if type(real) is FunctionType and hasattr(real, "__wrapped__"):
            self.substitute(real.__wrapped__, fake)

    def patch(self, owner: object, name: str, value: object) -> None:
        """Set an attribute for the whole interpreter, at once, until `unlink`."""
        previous = vars(owner).get(name, _MISSING)
        setattr(owner, name, value)
        self._undo.append(lambda: delattr(owner, name) if previous is _MISSING else setattr(owner, name, previous))

    def on_unlink(self, undo: Callable[[], object]) -> None:
        """Call `undo` in `unlink`, in the reverse order of registration."""
        self._undo.append(undo)

    def link(self, extra_modules: Iterable[ModuleType] = ()) -> None:
        """Apply the substitutions to the framework's modules and to `extra_modules`."""
        locations: dict[int, list[tuple[dict[str, Any], str]]] = {id(value): [] for value, _ in DECLARED}
        # `object.__hash__` is as unique as `id`, each call of which runs our audit hook.
        is_replaced = {object.__hash__(real) for real, _ in (*self._substitutes.values(), *DECLARED)}.__contains__
        for module in (*self._modules, *extra_modules):
            namespace = vars(module)
            originals = dict(compress(namespace.items(), map(is_replaced, map(object.__hash__, namespace.values()))))
            for name, value in originals.items():
                if id(value) in self._substitutes:
                    namespace[name] = self._substitutes[id(value)][1]
                else:
                    locations[id(value)].append((namespace, name))
            self._undo.append(partial(namespace.update, originals))
        self._state_locations = [(create, locations[id(value)]) for value, create in DECLARED]
        self._state_namespaces = [namespace for _, found in self._state_locations for namespace, _ in found]
        self._state_names = [name for _, found in self._state_locations for _, name in found]
        self._kernel.on_switch.append(self._switch_state)
        self._switch_state(self._kernel.process)

    def unlink(self) -> None:
        """Restore the real world."""
        while self._undo:
            self._undo.pop()()

    def _switch_state(self, process: Process) -> None:
        """Put the process's own values into the globals that are declared with ``per_process``."""
        values = process.state.get(Linker)
        if values is not None:
            # Most thread switches get here, so the loop runs in C. `setitem` returns None, so `any` exhausts the map.
            any(map(setitem, self._state_namespaces, self._state_names, values))
            return
        values = process.state[Linker] = []
        for create, locations in self._state_locations:  # in order, because a value may use an earlier one
            value = self.adapt_state(create())
            for namespace, name in locations:
                namespace[name] = value
                values.append(value)
