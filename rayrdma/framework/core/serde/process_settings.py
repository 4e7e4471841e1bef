"""Reads the settings of a process or a thread that change results, and that an actor cannot keep."""

from __future__ import annotations

import locale
import os
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple


class Setting(NamedTuple):
    """The current value of a setting.

    Attributes:
        restore: sets that value again.
        remedy: what to write instead of changing the setting.
    """

    value: Any
    restore: Callable[[], object]
    remedy: str


def _set_time_zone(name: str | None) -> None:
    os.environ.pop("TZ", None)
    os.environ.update({} if name is None else {"TZ": name})
    sys.modules["time"].tzset()


def read_settings() -> dict[str, Setting]:
    """Return the settings of the libraries that this process has imported, by their names for a message."""
    zone, language = os.environ.get("TZ"), locale.setlocale(locale.LC_ALL)
    settings = {
        "the time zone": Setting(zone, partial(_set_time_zone, zone), "set TZ in the env_vars of its runtime_env"),
        "the locale": Setting(
            language, partial(locale.setlocale, locale.LC_ALL, language), "set it at the top of the class's module"
        ),
    }
    if hasattr(numpy := sys.modules.get("numpy"), "geterr"):
        modes = numpy.geterr()  # type: ignore[union-attr]
        raising = {name: mode for name, mode in modes.items() if mode in ("raise", "call")}  # the others only report
        restore = partial(numpy.seterr, **modes)  # type: ignore[union-attr]
        settings["NumPy's error mode"] = Setting(raising, restore, "write `with numpy.errstate(...)` in the methods")
    if hasattr(torch := sys.modules.get("torch"), "get_default_dtype"):
        dtype = torch.get_default_dtype()  # type: ignore[union-attr]
        restore = partial(torch.set_default_dtype, dtype)  # type: ignore[union-attr]
        settings["PyTorch's default dtype"] = Setting(dtype, restore, "pass dtype= where you create a tensor")
    return settings


def changed_settings(before: dict[str, Setting]) -> dict[str, Setting]:
    """Return those of the settings that no longer have their values."""
    now = read_settings()
    return {name: setting for name, setting in before.items() if now[name].value != setting.value}
