"""`step`, which marks a function that does I/O, and the type of its result."""

from rayrdma.framework.steps.step import Step, step

__all__ = ["Step", "step"]
