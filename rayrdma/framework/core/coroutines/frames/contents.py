"""Lists everything on which a suspended coroutine or generator depends: its position, variables and value stack."""

from __future__ import annotations

import dis
import gc
import sys
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FrameType, FunctionType
from typing import Any

from rayrdma.framework.core.coroutines.frames.liveness import FRAME_ATTRIBUTES, is_live


def may_hold_its_locals(frame: FrameType) -> bool:
    """Return whether a frame may have kept ``locals()``. Up to Python 3.12, reading ``f_locals`` rewrites that dict."""
    return sys.version_info < (3, 13) and _calls_locals(frame.f_code)


@lru_cache(maxsize=1024)
def _calls_locals(code: CodeType) -> bool:
    if "vars" not in code.co_names:
        return "locals" in code.co_names
    pairs = pairwise(dis.get_instructions(code))
    return any(name.argval in ("locals", "vars") and "CALL" in after.opname for name, after in pairs)


def frame_content(owner: Any) -> list[Any]:
    """Return what a coroutine or generator holds, without the local variables that it will never read again.

    Leaving those out lets a loop that has run many times equal one that has just started.
    """
    frame: FrameType | None = getattr(owner, FRAME_ATTRIBUTES[type(owner)])
    if frame is None:
        return []
    if may_hold_its_locals(frame):
        raise TypeError("a frame that calls locals() cannot be inspected")
    code, variables = frame.f_code, frame.f_locals
    plain = {name: variables[name] for name in code.co_varnames if name in variables and name not in code.co_cellvars}
    # Only the garbage collector's interface shows the value stack, which has the iterators of `for` loops.
    others = [each for each in gc.get_referents(owner) if each is not frame and each is not variables]
    for value in plain.values():
        del others[next(index for index, each in enumerate(others) if each is value)]
    # The frame's own function adds nothing to its code and cells, and a loaded frame has only a stand-in for it.
    del others[next(index for index, each in enumerate(others) if type(each) is FunctionType and each.__code__ is code)]
    if type(variables) is dict:  # up to Python 3.12 it is a copy, which would keep the values alive
        variables.clear()
    while others and others[-1] is None:  # the slot of the handled exception, which is empty until the first one
        others.pop()
    live = [name for name in plain if is_live(code, frame.f_lasti, name, plain[name])]
    return [frame.f_lasti, *live, *map(plain.__getitem__, live), *others]
