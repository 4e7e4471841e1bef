"""Each simulated process's own state of PyTorch's default generator.

The framework swaps that state around each call of a method. If the processes shared it, two methods that sleep at the
same time would each find the other's state, and their replicas would diverge.
"""

from __future__ import annotations

import sys

from rayrdma.testing.world.kernel import Kernel, Process


class TorchGenerators:
    """Keeps the generator state of the running process in effect."""

    def __init__(self, kernel: Kernel) -> None:
        self._running = kernel.process
        kernel.on_switch.append(self._switch_to)

    def _switch_to(self, process: Process) -> None:
        previous, self._running = self._running, process
        # The attribute is missing while PyTorch is being imported.
        generator = getattr(sys.modules.get("torch"), "default_generator", None)
        if generator is None:
            return
        previous.state[TorchGenerators] = generator.get_state()
        # A new process starts with the state of whichever ran before it. A real one would have a random state.
        if TorchGenerators in process.state:
            generator.set_state(process.state[TorchGenerators])
