"""The versions of the installed packages, which results and ``rayrdma doctor`` report."""

import importlib.metadata
import platform
from functools import cache

from rayrdma.version import VERSION


def versions() -> dict[str, str]:
    """Return the versions of Python and of every package that could affect a measurement."""
    return dict(_look_up_versions())


@cache  # the lookup takes longer than a small simulated run
def _look_up_versions() -> dict[str, str]:
    packages = ("ray", "numpy", "msgspec", "pyzmq", "pynacl", "cloudpickle")
    found = {"python": platform.python_version(), "rayrdma": VERSION}
    for package in packages:
        try:
            found[package] = importlib.metadata.version(package)
        except importlib.metadata.PackageNotFoundError:
            found[package] = "not installed"
    return found
