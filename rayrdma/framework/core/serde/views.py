"""Keeps the link from a view to its mapping, and reports the views of buffers that a copy cannot keep."""

from __future__ import annotations

import gc
from collections import OrderedDict
from operator import methodcaller
from types import MappingProxyType
from typing import Any

from rayrdma.framework.core.serde.refusals import LosesDetail

VIEW_TYPES: dict[type, str] = {
    MappingProxyType: "",
    **{type(getattr(kind(), name)()): name for kind in (dict, OrderedDict) for name in ("keys", "values", "items")},
}
"""The read-only views of a mapping, each with the method that creates it."""


def reduce_view(view: Any) -> Any:
    """Reduce one of the `VIEW_TYPES` to its mapping. cloudpickle would copy what that contains now."""
    method = VIEW_TYPES[type(view)]
    return methodcaller(method) if method else MappingProxyType, (gc.get_referents(view)[0],)


def refuse_writable_memoryview(view: memoryview) -> Any:
    """Report a view that cloudpickle would replace by ``bytes``."""
    if not view.readonly:
        raise LosesDetail("it is a writable memoryview, and its copies are bytes", "store the buffer that it views")
    return NotImplemented
