"""`step`, which marks a function that does I/O, and the type of its result."""

from rayrdma.actors.replicated.steps.step import Step, step

__all__ = ["Step", "step"]
