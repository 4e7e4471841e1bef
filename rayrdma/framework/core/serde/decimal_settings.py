"""Keeps an actor's decimal context in its state. The context of a thread would stay behind in one process."""

from __future__ import annotations

import decimal
from contextlib import suppress
from copy import copy
from decimal import Context, getcontext, setcontext
from functools import lru_cache
from operator import attrgetter
from typing import Any, TypeAlias

from rayrdma.framework.core.serde.refusals import refuse_lost_setting

DECIMAL_ATTRIBUTE = "_rayrdma_decimal"
"""The instance attribute that holds the `Settings`, unless they are the default. Stored states contain this name."""
Settings: TypeAlias = tuple[Any, ...]
"""The values of `_FIELDS`, followed by the names of the signals that are trapped."""
_FIELDS = "prec", "rounding", "Emin", "Emax", "capitals", "clamp"
_fields_of = attrgetter(*_FIELDS)
DEFAULT_SETTINGS: Settings = (
    28,
    "ROUND_HALF_EVEN",
    -999999,
    999999,
    1,
    0,
    "DivisionByZero",
    "InvalidOperation",
    "Overflow",
)


def settings_of(context: Context) -> Settings:
    """Return everything about a context that influences results."""
    return *_fields_of(context), *sorted(signal.__name__ for signal, is_set in context.traps.items() if is_set)


def _apply(settings: Settings, context: Context) -> Context:
    for field, value in zip(_FIELDS, settings, strict=False):
        setattr(context, field, value)
    context.clear_traps()
    for name in settings[len(_FIELDS) :]:
        context.traps[getattr(decimal, name)] = True
    return context


@lru_cache(maxsize=64)
def _baseline(settings: Settings) -> tuple[Settings, Context]:
    """Return the fields and a context with which to detect a change of these settings. Actors share both."""
    context = _apply(settings, Context())
    return _fields_of(context), context


def kept_settings(value: Any) -> Settings | None:
    """Return the settings that an actor's instance holds; None if it follows ``decimal.DefaultContext``."""
    try:
        return object.__getattribute__(value, DECIMAL_ATTRIBUTE)  # type: ignore[no-any-return]
    except AttributeError:
        return None


def keep_settings(value: Any, settings: Settings | None) -> None:
    """Store settings in an actor's instance. If its copies would lose them, refuse them instead."""
    if settings == kept_settings(value):
        return
    # Even the default settings must be stored if decimal.DefaultContext has others.
    if settings is not None and not settings == DEFAULT_SETTINGS == settings_of(Context()):
        with suppress(Exception):
            object.__setattr__(value, DECIMAL_ATTRIBUTE, settings)
            if kept_settings(copy(value)) == settings:
                return
        with suppress(AttributeError):
            object.__delattr__(value, DECIMAL_ATTRIBUTE)
        refuse_lost_setting(
            f"{type(value).__name__} cannot keep its decimal context, because its __slots__ or __getstate__ leave no "
            "place for it; keep a Context in an attribute, and use it with decimal.localcontext"
        )
    with suppress(AttributeError):
        object.__delattr__(value, DECIMAL_ATTRIBUTE)


class ActorDecimals:
    """The decimal context of one replica of an actor.

    Attributes:
        context: the context in which its methods run.
        is_default: whether that has the default settings.
    """

    __slots__ = "_fields", "_unchanged", "context", "is_default"

    def __init__(self, value: Any) -> None:
        self.context = Context()
        self._reset(value)

    def _reset(self, value: Any) -> None:
        settings = kept_settings(value)
        self.is_default = settings is None
        # The class's module may have changed decimal.DefaultContext, from which a new context takes its settings.
        settings = settings or settings_of(Context())
        _apply(settings, self.context)
        self._fields, self._unchanged = _baseline(settings)

    def enter(self) -> Context:
        """Make `context` this thread's, and return the one that it replaces."""
        outer = getcontext()
        setcontext(self.context)
        return outer

    def leave(self, outer: Context, value: Any, is_command: bool) -> None:
        """Undo `enter`. Keep what a command has changed, and discard what a read has."""
        used = getcontext()
        setcontext(outer)
        if _fields_of(used) != self._fields or used.traps != self._unchanged.traps:
            try:
                if is_command:
                    keep_settings(value, settings_of(used))
            finally:
                self._reset(value)
