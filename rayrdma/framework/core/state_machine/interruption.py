"""Distinguishes an exception that a signal handler has raised inside a method from the method's own exception.

The method's own exception occurs on every replica, and becomes the call's result. An interruption occurs on one replica
only, whose state then contains a partly executed call.
"""

from __future__ import annotations

import sys
from itertools import pairwise
from traceback import walk_stack, walk_tb

from rayrdma.framework.core.coroutines.event_loop.tasks import Discarded
from rayrdma.framework.core.state_machine.step_inputs import InputMissing


def find_interruption(error: BaseException) -> BaseException | None:
    """Return the interruption that an exception is or was converted from, or None. It must still be being handled."""
    # A method that runs an event loop may raise CancelledError itself.
    if not isinstance(error, Exception | InputMissing | Discarded) and type(error).__module__ != "asyncio.exceptions":
        return error
    running = {frame for frame, _ in walk_stack(sys._getframe())}
    while not isinstance(error, Discarded):  # a guard has stopped a copy, whose code may then raise anything
        if _is_from_signal_handler(error):
            return error
        earlier = error.__context__
        # An exception that a running function has caught is only the context in which the caller made its call.
        if earlier is None or earlier.__traceback__ is None or earlier.__traceback__.tb_frame in running:
            return None
        error = earlier
    return None


def _is_from_signal_handler(error: BaseException) -> bool:
    """Recognize a handler in the traceback by its argument, which is the frame that it has interrupted."""
    if isinstance(error, RecursionError):  # a profile function has that argument too, and overflows before the method
        return False
    for (interrupted, _), (frame, _) in pairwise(walk_tb(error.__traceback__)):
        for value in frame.f_locals.values():
            if any(each is interrupted for each in (value[-1:] if type(value) is tuple else (value,))):  # or *args
                return True
    return False
