"""Each simulated thread's own state of PyTorch: its default generator, and whether it records gradients.

All simulated threads run on one real thread. Two methods that sleep at the same time would otherwise each find the
other's state, and their replicas would diverge.
"""

from __future__ import annotations

import sys
from typing import Any
from weakref import WeakKeyDictionary

from rayrdma.testing.world.kernel import Fiber, Kernel


class TorchThreads:
    """Keeps the state of the running thread in effect."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._saved: WeakKeyDictionary[Fiber, tuple[Any, bool]] = WeakKeyDictionary()
        kernel.on_thread_switch = self._switch

    def _switch(self, previous: Fiber, following: Fiber) -> None:
        if "torch" in sys.modules:
            self._save(previous)
            self.restore(following)

    def _save(self, fiber: Fiber) -> None:
        if (torch := _imported_torch()) is not None:
            self._saved[fiber] = torch.default_generator.get_state(), torch.is_grad_enabled()

    def restore(self, fiber: Fiber) -> None:
        """Put a thread's state into effect. A new thread keeps the generator's state, and records gradients."""
        if (torch := _imported_torch()) is not None:
            state, records_gradients = self._saved.get(fiber, (None, True))
            torch.set_grad_enabled(records_gradients)
            if state is not None:
                torch.default_generator.set_state(state)

    def detach(self) -> None:
        """Save the running thread's state, and ignore further switches. Killed threads unwind after this."""
        self._save(self._kernel.current)
        self._kernel.on_thread_switch = None


def _imported_torch() -> Any:
    torch = sys.modules.get("torch")
    return None if torch is None or getattr(torch.__spec__, "_initializing", False) else torch
