"""Run the project's commands as a user would, without the variables of the make that runs the tests."""

import os
import subprocess
from pathlib import Path

# `make test` hands its own flags and variables down to every make that a test starts.
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith(("MAKE", "MFLAGS", "PYTHON")) and name not in ("ALL", "PAIRS", "PAGE")
}


def run(*command: str | Path, cwd: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, cwd=cwd, env=ENVIRONMENT | variables, capture_output=True, text=True, stdin=subprocess.DEVNULL
    )


def succeed(*command: str | Path, cwd: Path, **variables: str) -> str:
    done = run(*command, cwd=cwd, **variables)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
