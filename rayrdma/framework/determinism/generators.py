"""The global generators of `random` and ``numpy.random`` inside a method.

Their functions are bound methods of one hidden instance. Inside a method they use another instance instead: the one
that the actor has seeded, or else one that is seeded from the log for this call. The real one is not touched.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from copy import deepcopy
from functools import partial
from random import Random
from types import ModuleType
from typing import Any, NamedTuple

from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.state_machine.context import MethodContext, current_context, forget_context
from rayrdma.framework.determinism.construction import CONSTRUCTION
from rayrdma.framework.determinism.in_place import Wrap, redirect_lookup, redirect_method
from rayrdma.framework.determinism.patches import Patch
from rayrdma.framework.determinism.seeded import forget_generator, keep_generator, seeded_generators
from rayrdma.framework.determinism.sources import RANDOM_CALLERS, has_own_sources, sources_of
from rayrdma.model.errors import UsageError


class _Library(NamedTuple):
    """A module with a global generator: how to create another from a 512-bit seed, and how to copy the global one."""

    create: Callable[[int], Any]
    copy_global: Callable[[], Any]
    seeders: tuple[str, ...]


def _new_numpy_generator(seed: int) -> Any:
    return sys.modules["numpy.random"].RandomState([seed >> shift & 0xFFFF_FFFF for shift in range(0, 512, 32)])


def _copy_random() -> Random:
    (generator := Random(0)).setstate(sys.modules["random"].getstate())
    return generator


_LIBRARIES = {
    "random": _Library(Random, _copy_random, ("seed", "setstate")),
    "numpy.random": _Library(
        _new_numpy_generator, lambda: deepcopy(sys.modules["numpy.random"].mtrand._rand), ("seed", "set_state")
    ),
}


def _generator(context: MethodContext, library: str) -> Any:
    kept = seeded_generators(context.value).get(library)
    if kept is not None and context.moment is not READ_MOMENT:
        return kept
    sources = sources_of(context)
    if (generator := sources.generators.get(library)) is None:
        if kept is not None:
            raise UsageError(
                f"a read-only method of {type(context.value).__name__} cannot draw from {library}, which the actor has "
                "seeded, because that changes the state; remove @rayrdma.read from the method"
            )
        generator = sources.generators[library] = _LIBRARIES[library].create(sources.seed(library))
    return generator


def _drawing(library: str, name: str, real: Callable[..., Any]) -> Callable[..., Any]:
    def draw(*args: Any, **kwargs: Any) -> Any:
        context = current_context(None)
        if context is None or not (has_own_sources(context) and RANDOM_CALLERS.is_method_calling()):
            return real(*args, **kwargs)
        return getattr(_generator(context, library), name)(*args, **kwargs)

    return draw


def _seeding(library: str, name: str, real: Callable[..., Any]) -> Callable[..., Any]:
    def seed(*args: Any, **kwargs: Any) -> Any:
        is_explicit = (args[0] if args else next((v for k, v in kwargs.items() if k != "version"), None)) is not None
        if (context := current_context(None)) is None:
            if (seeded := CONSTRUCTION.get(None)) is not None and RANDOM_CALLERS.is_method_calling():
                return _seed_in_constructor(seeded, library, name, is_explicit, partial(real, *args, **kwargs))
        elif has_own_sources(context) and RANDOM_CALLERS.is_method_calling():
            generator = _LIBRARIES[library].create(0)
            getattr(generator, name)(*args, **kwargs)
            if context.moment is not READ_MOMENT:
                if not is_explicit:
                    forget_generator(context.value, library)
                elif keep_generator(context.value, library, generator):
                    return None
            sources_of(context).generators[library] = generator
            return None
        return real(*args, **kwargs)

    return seed


def _seed_in_constructor(
    seeded: dict[str, int], library: str, name: str, is_explicit: bool, seed: Callable[[], object]
) -> None:
    """Seed the real generator, and record that. Restoring the state from before the first seed undoes the record."""
    copy_global = _LIBRARIES[library].copy_global
    earlier = seeded.get(library) or digest(copy_global())
    seed()
    if is_explicit and (name == "seed" or library not in seeded or digest(copy_global()) != earlier):
        seeded[library] = earlier
    else:
        seeded.pop(library, None)


def _hidden_generator(module: ModuleType) -> object:
    return module._inst if module.__name__ == "random" else module.mtrand._rand


def _methods(module: ModuleType) -> Iterator[tuple[str, Any]]:
    """Yield the module's functions that are methods of its global generator."""
    hidden = _hidden_generator(module)
    return ((name, each) for name, each in vars(module).items() if getattr(each, "__self__", None) is hidden)


def seeding_patches(module: ModuleType) -> Iterator[Patch]:
    """Yield the patches for the functions that seed a module's generator, which a constructor needs too."""
    library, methods = module.__name__, dict(_methods(module))
    for name in _LIBRARIES[library].seeders:
        yield from _redirect_hidden(module, name, methods.get(name), partial(_seeding, library, name))


def drawing_patches(module: ModuleType) -> Iterator[Patch]:
    """Yield the patches for the other functions of a module's generator."""
    library = module.__name__
    for name, method in _methods(module):
        if name not in _LIBRARIES[library].seeders:
            yield from _redirect_hidden(module, name, method, partial(_drawing, library, name))


def _redirect_hidden(module: ModuleType, name: str, function: Any, wrap: Wrap) -> Iterator[Patch]:
    """Yield the patches for one method of the hidden generator, and for the module's ``function`` that is bound to it.

    SciPy, NetworkX and scikit-learn call the hidden generator itself, and so do NumPy's ``seed`` and ``ranf``.
    """
    hidden = _hidden_generator(module)
    if function is not None:
        yield from redirect_method(function, wrap)
    if isinstance(hidden, Random):
        yield Patch(partial(setattr, hidden, name, function), partial(delattr, hidden, name))
    else:
        yield from redirect_lookup(hidden, name, wrap)


def fork_patches(_: ModuleType) -> Iterator[Patch]:
    """Make every process that a method forks leave that method. Other forks are unaffected."""
    os.register_at_fork(after_in_child=_leave_method)
    return iter(())


def _leave_method() -> None:
    """Give a child the real clock and randomness. All children would otherwise draw the same secrets."""
    context = current_context(None)
    if context is None or not RANDOM_CALLERS.is_method_calling():  # rayrdma's own forks continue as replicas
        return
    forget_context()
    sys.modules["random"].seed()  # the module has done this already, but still inside the method
    # NumPy does not seed a child, which therefore continues a sequence that the actor has seeded.
    if (seeded := seeded_generators(context.value).get("numpy.random")) is not None:
        sys.modules["numpy.random"].set_state(seeded.get_state())


def keep_constructor_seeds(value: Any, seeded: dict[str, int]) -> None:
    """Store copies of the generators that a constructor has seeded in its instance."""
    for library in seeded:
        keep_generator(value, library, _LIBRARIES[library].copy_global())
