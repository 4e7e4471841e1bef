"""Make Debian's pyverbs, and no other system package, importable in a virtual environment (``make verbs``).

pyverbs is built with rdma-core, so it comes with the system's libraries and not from a package index. Debian installs
it where a virtual environment does not look. A symlink to that one package in ``site-packages`` is enough.
"""

from __future__ import annotations

import re
import subprocess
import sys
import sysconfig
from pathlib import Path

from rayrdma.model.errors import EnvironmentProblem

DEBIAN = Path("/usr/lib/python3/dist-packages/pyverbs")
"""The directory in which Debian's ``python3-pyverbs`` installs the package."""

SYSFS = Path("/sys/class/infiniband")
"""Where the kernel lists its RDMA devices, with or without pyverbs."""
INSTALL = "apt install python3-pyverbs ibverbs-providers rdma-core"


def link(site_packages: Path, debian: Path) -> Path:
    """Symlink the package ``debian`` into ``site_packages``, test its import in a subprocess, and return the link.

    Raises:
        EnvironmentProblem: pyverbs is not installed, is built for another Python, or fails to load; or
            ``site_packages`` already has another pyverbs.
    """
    check(debian)
    place = site_packages / "pyverbs"
    if place.is_symlink() and place.readlink() == debian:
        place.unlink()
    elif place.is_symlink() or place.exists():
        raise EnvironmentProblem(f"another pyverbs is there: {place}; use that, or remove it")
    place.symlink_to(debian)
    if complaint := _import_error(site_packages):
        place.unlink()
        raise EnvironmentProblem(f"pyverbs does not load ({complaint}): {INSTALL}")
    return place


def check(debian: Path) -> None:
    """Raise EnvironmentProblem unless pyverbs is installed in ``debian`` and built for this Python version."""
    if not debian.is_dir():
        raise EnvironmentProblem(f"pyverbs is not installed ({debian}): {INSTALL}")
    pythons = {f"{found[1]}.{found[2]}" for path in debian.glob("device.*.so") if (found := _compiled_for(path))}
    this = f"{sys.version_info.major}.{sys.version_info.minor}"
    if this not in pythons:
        theirs = " and ".join(sorted(pythons)) or "none"
        raise EnvironmentProblem(
            f"Debian's pyverbs is for Python {theirs}, this is {this}: make clean setup PYTHON=/usr/bin/python3"
        )


def _compiled_for(module: Path) -> re.Match[str] | None:
    return re.search(r"\.cpython-(\d)(\d+)-", module.name)


def _import_error(site_packages: Path) -> str:
    """Import pyverbs in a subprocess.

    Return the last line of its error, such as a missing libibverbs, or "" on success.
    """
    program = "import sys; sys.path.insert(0, sys.argv[1]); import pyverbs.qp"
    imported = subprocess.run([sys.executable, "-P", "-c", program, site_packages], capture_output=True, text=True)
    return imported.stderr.strip().rpartition("\n")[2] if imported.returncode else ""


def main() -> int:
    """Link pyverbs into the running Python's environment, and return the exit code."""
    try:
        place = link(Path(sysconfig.get_path("purelib")), DEBIAN)
    except EnvironmentProblem as problem:
        print(f"verbs: {problem}", file=sys.stderr)
        return 2
    print(f"verbs: pyverbs loads, by the link {place}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
