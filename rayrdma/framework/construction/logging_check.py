"""Warns if a constructor configures logging. It runs in the caller's process, so the replicas lack that setup."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeAlias
from weakref import WeakSet

from rayrdma.framework.core.serde.refusals import warn_safely
from rayrdma.process_state import per_process

_Setup: TypeAlias = tuple[int, list[logging.Handler]]
_checked_classes: WeakSet[type] = per_process(WeakSet)


@contextmanager
def warn_if_logging_is_configured(cls: type) -> Iterator[None]:
    """Warn if the block, which constructs an instance, sets a logger's level or adds a handler. Check a class once."""
    if cls in _checked_classes:
        yield
        return
    before, modules_before = _configured_loggers(), {*sys.modules}
    yield
    _checked_classes.add(cls)
    # A library that configures its own logger when it is imported does the same in the replicas.
    imported = {name.partition(".")[0] for name in {*sys.modules} - modules_before} - modules_before
    changed = [
        name
        for name, setup in _configured_loggers().items()
        if before.get(name) != setup and name.partition(".")[0] not in imported
    ]
    if changed or _calls_basic_config(cls):
        # A log line would go to the handlers that the constructor has just installed.
        warn_safely(
            f"{cls.__name__}.__init__ configures the logger {[*changed, logging.root.name][0]!r}, but runs in this "
            "process, so its methods' log lines may be lost; move that setup to ray.init(logging_config=...), or to "
            "the top of a module that the class imports"
        )


def _configured_loggers() -> dict[str, _Setup]:
    loggers = logging.root, *list(logging.root.manager.loggerDict.values())
    setups = {each.name: _setup_of(each) for each in loggers if isinstance(each, logging.Logger)}
    return {name: setup for name, setup in setups.items() if any(setup)}


def _setup_of(each: logging.Logger) -> _Setup:
    return each.level, [handler for handler in each.handlers if not isinstance(handler, logging.NullHandler)]


def _calls_basic_config(cls: type) -> bool:
    """Return whether a constructor names ``basicConfig``, which does nothing if the caller has set up logging."""
    codes = (getattr(vars(base).get("__init__"), "__code__", None) for base in cls.__mro__)
    return any(code is not None and "basicConfig" in code.co_names for code in codes)
