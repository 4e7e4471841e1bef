"""Makes one thread draw from a generator of its own, while other threads use PyTorch's default CPU generator.

A dispatch mode applies to one thread, and sees each operation on tensors. It passes the generator to those that draw.
"""

from __future__ import annotations

from _thread import _local
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from importlib import import_module
from typing import Any

from rayrdma.framework.determinism.in_place import redirect_lookup
from rayrdma.framework.determinism.patches import Patch

GENERATOR_METHODS = "manual_seed", "seed", "initial_seed", "get_state", "set_state"
_threads = _local()  # not a context variable, because the tasks of an actor have their own contexts


@contextmanager
def own_generator(torch: Any) -> Iterator[Any]:
    """Yield the generator from which this thread draws in the ``with`` block. A nested block gets the same one."""
    if (generator := _thread_generator()) is not None:
        yield generator
        return
    _threads.generator = torch.Generator()
    try:
        with _mode_class(torch)():
            yield _threads.generator
    finally:
        _threads.generator = None


def _thread_generator() -> Any:
    return getattr(_threads, "generator", None)


def default_generator_patches(torch: Any) -> Iterator[Patch]:
    """Yield the patches that make ``torch.manual_seed`` and the like reach the thread's own generator."""

    def wrap(name: str, real: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any) -> Any:
            generator = _thread_generator()
            return (real if generator is None else getattr(generator, name))(*args)

        return call

    for name in GENERATOR_METHODS:
        yield from redirect_lookup(torch.default_generator, name, partial(wrap, name))


@cache
def _mode_class(torch: Any) -> Any:
    base: Any = import_module("torch.utils._python_dispatch").TorchDispatchMode

    class OwnGenerator(base):  # type: ignore[misc]
        @classmethod
        def _should_skip_dynamo(cls) -> bool:
            return False  # otherwise PyTorch imports its compiler, which takes seconds

        def __torch_dispatch__(self, operation: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            kwargs = kwargs or {}
            if torch.Tag.nondeterministic_seeded not in operation.tags or not _uses_default(torch, args, kwargs):
                return operation(*args, **kwargs)
            if (overload := _with_generator(operation)) is not None:
                return overload(*args, **{**kwargs, "generator": _thread_generator()})
            return _on_default_generator(torch, partial(operation, *args, **kwargs))

    return OwnGenerator


def _uses_default(torch: Any, args: Any, kwargs: dict[str, Any]) -> bool:
    """Return whether an operation that draws would use the default generator of the CPU."""
    values = *args, *kwargs.values()
    if any(isinstance(value, torch.Generator) for value in values):
        return False
    devices = (value.device for value in values if isinstance(value, torch.Tensor))
    return bool(torch.device(kwargs.get("device") or next(devices, "cpu")).type == "cpu")


@cache
def _with_generator(operation: Any) -> Any:
    """Return the overload of an operation that has the same parameters and a generator, or None if there is none."""

    def parameters(overload: Any) -> list[tuple[str, str]]:
        return [(each.name, str(each.type)) for each in overload._schema.arguments if each.name != "generator"]

    packet = operation.overloadpacket
    for overload in (getattr(packet, name) for name in packet.overloads()):
        if parameters(overload) == parameters(operation) and len(parameters(overload)) < len(
            overload._schema.arguments
        ):
            return overload
    return None


def _on_default_generator(torch: Any, operation: Callable[[], Any]) -> Any:
    """Lend the default generator the thread's state, for one of the few operations that accept no other generator."""
    get_state, set_state = torch.Generator.get_state, torch.Generator.set_state  # these are not redirected
    default, own = torch.default_generator, _thread_generator()
    outer = get_state(default)
    set_state(default, get_state(own))
    try:
        return operation()
    finally:
        set_state(own, get_state(default))
        set_state(default, outer)
