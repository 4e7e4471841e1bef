"""PyTorch's default CPU generator inside a method.

Compiled code draws from it, so no function can be redirected. In a process that has imported PyTorch, the generator's
state is instead swapped around every call. A changed ``initial_seed`` then shows that the method has seeded it.

In a user's process, other threads draw from that generator at the same time. A method there gets a generator of its
own instead (see `torch_dispatch`), which makes each of its operations on tensors slower.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import wraps
from traceback import walk_stack
from types import ModuleType
from typing import Any

from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.context import MethodContext, current_context
from rayrdma.framework.determinism.patches import ImportWatcher, Patch, replace_attribute
from rayrdma.framework.determinism.seeded import keep_generator, seeded_generators
from rayrdma.framework.determinism.sources import Sources, has_own_sources, sources_of
from rayrdma.framework.determinism.torch_dispatch import default_generator_patches, own_generator

LIBRARY = "torch"
_is_dedicated = False


def dedicate_process() -> None:
    """Record that this process only runs replicas, so that nothing but their methods uses the default generator."""
    global _is_dedicated
    _is_dedicated = True


def shares_generator() -> bool:
    """Return whether a user's program may draw from the default generator while a method runs."""
    return not _is_dedicated


def _seed_of(sources: Sources) -> int:
    return sources.seed(LIBRARY) >> 448


def _to_bytes(state: Any) -> bytes:
    return state.numpy().tobytes()  # type: ignore[no-any-return]


@contextmanager
def _swapped(torch: Any, context: MethodContext) -> Iterator[None]:
    """Make the ``with`` block draw from the actor's seeded sequence, or else from the call's."""
    chosen = own_generator(torch) if shares_generator() else nullcontext(torch.default_generator)
    with chosen as generator, _holding_state(torch, generator, context):
        yield


@contextmanager
def _holding_state(torch: Any, generator: Any, context: MethodContext) -> Iterator[None]:
    sources, is_command = sources_of(context), context.moment is not READ_MOMENT
    outer, own_seed = generator.get_state(), _seed_of(sources)
    was_swapped, sources.has_swapped_torch = sources.has_swapped_torch, True
    is_nested = was_swapped and generator.initial_seed() == own_seed  # the caller's sequence continues here
    if is_nested:
        sources.generators[LIBRARY] = outer
    if is_command and (kept := seeded_generators(context.value).get(LIBRARY)) is not None:
        generator.set_state(torch.frombuffer(bytearray(kept), dtype=torch.uint8))
    elif (state := sources.generators.get(LIBRARY)) is not None:
        generator.set_state(state)
    else:
        generator.manual_seed(own_seed)
    try:
        yield
    finally:
        sources.has_swapped_torch = was_swapped
        try:
            if generator.initial_seed() == own_seed:
                sources.generators[LIBRARY] = generator.get_state()
            elif is_command:
                keep_generator(context.value, LIBRARY, _to_bytes(generator.get_state()))
        finally:
            generator.set_state(sources.generators[LIBRARY] if is_nested else outer)


def torch_patches(torch: ModuleType) -> Iterator[Patch]:
    """Yield the patch that swaps the generator around each call. If a method is importing PyTorch, swap it now."""
    execute = ActorMachine.execute

    @wraps(execute)
    def execute_with_generator(machine: ActorMachine, *args: Any, **kwargs: Any) -> bytes:
        if not has_own_sources(machine):
            return execute(machine, *args, **kwargs)
        with _swapped(torch, machine):
            return execute(machine, *args, **kwargs)

    yield from default_generator_patches(torch)
    context = current_context(None)
    is_executing = any(frame.f_code is execute.__code__ for frame, _ in walk_stack(sys._getframe()))
    if isinstance(context, ActorMachine) and is_executing and has_own_sources(context):
        (swap := ExitStack()).enter_context(_swapped(torch, context))
        context.on_return = swap.close
    yield replace_attribute(ActorMachine, "execute", execute_with_generator)


class SeedDetector:
    """Detects that a constructor seeds PyTorch, even with the seed that the generator already has.

    It flips the top bit of the generator's ``initial_seed``, which has no influence on the numbers that are drawn.
    """

    def __init__(self) -> None:
        self._marked_seed: int | None = None
        self._watcher = ImportWatcher([LIBRARY], self._mark)
        self._watcher.start()

    def _mark(self, torch: ModuleType) -> None:
        _flip_initial_seed(torch.default_generator)
        self._marked_seed = torch.default_generator.initial_seed()

    def stop(self) -> bytes | None:
        """Return the generator's state if it has been seeded."""
        self._watcher.stop()
        if self._marked_seed is None:
            return None
        generator = sys.modules[LIBRARY].default_generator
        if generator.initial_seed() != self._marked_seed:
            return _to_bytes(generator.get_state())
        _flip_initial_seed(generator)
        return None


def _flip_initial_seed(generator: Any) -> None:
    state = generator.get_state()
    state.numpy()[7 if sys.byteorder == "little" else 0] ^= 0x80  # the state starts with the 64-bit seed
    generator.set_state(state)
