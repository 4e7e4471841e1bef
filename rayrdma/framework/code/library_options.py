"""Reads the options of Python and of popular libraries that a constructor or a method may set for its process."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from functools import partial
from operator import attrgetter
from typing import Any

from rayrdma.framework.core.serde.process_settings import Setting

_REMEDY = "set it in each method that needs it, and restore it before the method returns or awaits"
_ACCESSORS = {
    "the recursion limit": ("sys", "getrecursionlimit", "setrecursionlimit"),
    "the limit on an integer's digits": ("sys", "get_int_max_str_digits", "set_int_max_str_digits"),
    "the limit on a CSV field's size": ("csv", "field_size_limit", "field_size_limit"),
    "the default timeout of sockets": ("socket", "getdefaulttimeout", "setdefaulttimeout"),
    "the first day of the week": ("calendar", "firstweekday", "setfirstweekday"),
    "NumPy's print options": ("numpy", "get_printoptions", "set_printoptions"),
    "scikit-learn's configuration": ("sklearn", "get_config", "set_config"),
    "PyTorch's gradient mode": ("torch", "is_grad_enabled", "set_grad_enabled"),
    "PyTorch's deterministic mode": ("torch", "are_deterministic_algorithms_enabled", "use_deterministic_algorithms"),
    "PyTorch's matmul precision": ("torch", "get_float32_matmul_precision", "set_float32_matmul_precision"),
}
"""For each option, its module and the functions that get and set it."""
OPTION_SETTERS = {*((module, setter) for module, _, setter in _ACCESSORS.values()), ("pandas", "set_option")}
"""The package and the name of each function that sets one. A private function may have an underscore before either."""


def read_options(package: str = "") -> dict[str, Setting]:
    """Return the options of one package or of all that this process has imported, by their names for a message."""
    options = {}
    for name, (module, *functions) in _ACCESSORS.items():
        if module in sys.modules and package in ("", module):
            try:
                getter, setter = attrgetter(*functions)(sys.modules[module])
                value = getter()
            except (AttributeError, RuntimeError):  # another version, or another thread is importing it
                continue
            options[name] = Setting(value, partial(_restore, setter, value), _REMEDY)
    config = sys.modules.get("pandas._config.config") if package in ("", "pandas") else None
    return options | dict(_pandas_options(getattr(config, "_global_config", {}), ""))


def changed_options(before: dict[str, Setting], package: str = "") -> dict[str, Setting]:
    """Return those of the options that no longer have their values."""
    now = read_options(package)
    return {name: option for name, option in before.items() if now.get(name, option).value != option.value}


def _restore(setter: Callable[..., object], value: Any) -> None:
    if isinstance(value, dict):
        setter(**value)
    else:
        setter(value)


def _pandas_options(table: dict[str, Any], prefix: str) -> Iterator[tuple[str, Setting]]:
    """Yield the options in one of pandas' tables. Its ``get_option`` would warn of the deprecated ones."""
    for key, value in table.items():
        if isinstance(value, dict):
            yield from _pandas_options(value, f"{prefix}{key}.")
        else:
            yield f"the pandas option {prefix}{key}", Setting(value, partial(table.__setitem__, key, value), _REMEDY)
