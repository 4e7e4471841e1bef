"""Reads and pickles annotations that Python 3.14 evaluates lazily, and that may thus use names that do not exist.

A name that is imported only ``if TYPE_CHECKING`` is the usual case.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from types import FunctionType
from typing import Any

REDUCERS: dict[type, Callable[[Any], Any]] = {}
"""The reducers for the objects that such annotations evaluate to, by type."""

if sys.version_info >= (3, 14):
    from annotationlib import Format, ForwardRef, get_annotations

    def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
        """Return what ``inspect.signature`` does, also if an annotation cannot be evaluated."""
        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)

    def settle_annotations(owner: type | FunctionType) -> None:
        """Evaluate the annotations of a class or function that is about to be pickled by value, or keep their text.

        cloudpickle fails if a function's cannot be evaluated, and drops those of a class that nobody has read yet.
        """
        if isinstance(owner, type) and vars(owner).get("__annotate_func__") is None:
            return
        try:
            _ = owner.__annotations__
        except Exception:
            owner.__annotations__ = get_annotations(owner, format=Format.STRING)

    def _reduce_forward_reference(reference: Any) -> Any:
        """Leave out a reference's scope. That of a dataclass's field holds every global of the class's module."""
        module = reference.__forward_module__ or (reference.__globals__ or {}).get("__name__")
        slots = {
            "__forward_module__": module,
            "__forward_is_class__": reference.__forward_is_class__,
            "__extra_names__": reference.__extra_names__,
        }
        return ForwardRef, (reference.__forward_arg__,), (None, slots)

    REDUCERS[ForwardRef] = _reduce_forward_reference

else:
    signature_of = inspect.signature

    def settle_annotations(owner: type | FunctionType) -> None:
        """Do nothing, because annotations are evaluated where they are written."""
