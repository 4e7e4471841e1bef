"""What a guest would compile each time anew is compiled here, where a processor is not emulated."""

from __future__ import annotations

import compileall
import functools
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

CHECKOUT = Path(__file__).parents[2]


@functools.cache
def byte_code() -> None:
    """Put the byte code of this project beside its sources."""
    for part in ("rayrdma", "actors", "clusters", "tests"):
        compileall.compile_dir(CHECKOUT / part, quiet=2)


def collect(tests: Sequence[str]) -> None:
    """pytest has byte code of its own, in which an assert tells more, and writes it when it collects tests."""
    subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.transports.verbs.stub", "--collect-only", "-qq", *tests],
        cwd=CHECKOUT,
        env=os.environ | {"PYTHONDONTWRITEBYTECODE": ""},
        stdout=subprocess.DEVNULL,
    )
