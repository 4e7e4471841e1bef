"""Measures and writes every figure of docs/benchmarks.md, its chart, and the README's tables: make compare PAGE=1

Each command's tables are stored in ``build/benchmarks/COMMIT`` as it finishes. Another run on that commit measures only
what is missing there, so it continues after a failure or an interruption. Delete a file to measure it again.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from importlib.metadata import version
from pathlib import Path
from platform import python_version

from benchmarks import summary, tables
from benchmarks.harness import CORES
from benchmarks.systems.calls import GUARANTEES
from tests.machines.hosts import missing
from tests.ray_home import use_ray_home

ROOT = Path(__file__).parents[1]
COMMANDS = {
    "states": ("states create 50k", "states 500k getter", "states stored-50k stored-500k", "states pydantic async"),
    "pauses": ("pauses 5000", "pauses 20000", "pauses 500000"),
    "arrays": ("states write-1mb write-10mb reference read-10mb",),
    "failovers": (
        "failovers empty 5k 20k 500k",
        "failovers stored-20k pooled",
        "failovers busy-empty busy-20k",
        "failovers others",
    ),
    "calls": ("comparison calls",),
    "steps": ("comparison steps",),
    "speed": ("speed",),
    "idle": ("idle",),
    "many": ("many",),
}
"""The page's sections, and the scripts with their arguments whose rows fill each. Every command starts its own Ray."""
COMMAND_TIMEOUT_S = 300
CLEANUP_TIMEOUT_S = 30
SERVERS = "redis-server", "etcd", "temporal"
PACKAGES = "ray", "pysyncobj", "dbos", "temporalio"
MEASURED_CODE = "actors", "rayrdma"
SECTION = re.compile(r"(<!-- generated: (\w+) -->)(.*?)\1", re.DOTALL)


def measured_commit() -> str:
    """Return the last commit that has changed the measured code. Exit if that code has changed since."""
    git = partial(subprocess.run, cwd=ROOT, capture_output=True, text=True)
    commit = git(["git", "log", "-1", "--format=%H", "--", *MEASURED_CODE]).stdout[:8]
    if not commit or git(["git", "status", "--porcelain", "--", *MEASURED_CODE]).stdout:
        sys.exit("the page names the commit that it has measured; commit your changes to actors/ and rayrdma/ first")
    return commit


def describe_run(commit: str) -> str:
    versions = {"Python": python_version(), **{package: version(package) for package in PACKAGES}}
    for server in "redis-server", "etcd":
        versions[server] = re.search(r"\d[\d.]+", subprocess.check_output([server, "--version"], text=True))[0]
    listed = ", ".join(f"{name} {number}" for name, number in versions.items())
    return f"All figures are from commit {commit}, on {CORES} cores, with {listed}."


def stop(process: subprocess.Popen[bytes]) -> None:
    """Interrupt a script, so that it stops its Ray, and then kill whatever is left of its process group."""
    process.send_signal(signal.SIGINT)
    with suppress(subprocess.TimeoutExpired):
        process.wait(CLEANUP_TIMEOUT_S)
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def run_script(command: str) -> str:
    """Return the tables that a command prints, or nothing if it fails or hangs."""
    script, *arguments = command.split()
    program = [sys.executable, "-m", f"benchmarks.{script}", *arguments]
    with tempfile.TemporaryFile("w+", encoding="utf-8") as output:  # a stray child could keep a pipe open
        process = subprocess.Popen(program, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=output, process_group=0)
        try:
            process.wait(COMMAND_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            return ""
        finally:
            stop(process)
        output.seek(0)
        return "" if process.returncode else tables.merge(output.read())


def result_file(results: Path, command: str) -> Path:
    return results / f"{command.replace(' ', '_')}.md"


def measure_sections(results: Path) -> dict[str, str]:
    """Run each command that has no result in a directory, and return the tables of each section."""
    failed = []
    for command in (command for commands in COMMANDS.values() for command in commands):
        if result_file(results, command).exists():
            continue
        began = time.monotonic()
        print(f"python -m benchmarks.{command}", file=sys.stderr)
        if measured := run_script(command):
            result_file(results, command).write_text(measured, "utf-8")
        else:
            failed.append(f"python -m benchmarks.{command}")
        print(f"{measured or 'failed'}\nafter {time.monotonic() - began:.0f} s\n", file=sys.stderr)
    if failed:
        sys.exit(f"{' and '.join(failed)} failed; run this command again to repeat only that")
    return {
        section: tables.merge("\n".join(result_file(results, command).read_text("utf-8") for command in commands))
        for section, commands in COMMANDS.items()
    }


def replace_sections(path: Path, sections: Mapping[str, str]) -> None:
    """Replace the text between each pair of comments. A section without a new text raises KeyError."""
    page = SECTION.sub(lambda found: f"{found[1]}\n\n{sections[found[2]]}\n\n{found[1]}", path.read_text("utf-8"))
    path.write_text(page, "utf-8")


def write_pages(root: Path, run: str, sections: Mapping[str, str]) -> None:
    """Write the description of a run and its tables into the checkout at ``root``."""
    guarantees = "\n".join(f"* **{tables.label(name)}** {text}." for name, text in GUARANTEES.items())
    replace_sections(root / "docs/benchmarks.md", {**sections, "run": run, "guarantees": guarantees})
    replace_sections(root / "README.md", summary.readme_sections(sections))
    summary.draw_chart(sections["calls"], root / "docs/_static/benchmarks.svg")


def main() -> None:
    if lack := missing():
        sys.exit(f"the rows between nodes need {lack}; run make compare without PAGE=1 for the other rows")
    if absent := [server for server in SERVERS if not shutil.which(server)]:
        sys.exit(f"the page needs {' and '.join(absent)} on PATH; run make compare PAGE=1, which installs the servers")
    commit = measured_commit()
    run = describe_run(commit)
    results = ROOT / "build" / "benchmarks" / commit
    results.mkdir(parents=True, exist_ok=True)
    use_ray_home()  # the emulated nodes inherit it
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the running script is stopped too
    write_pages(ROOT, run, measure_sections(results))
    print(f"wrote the page from {results}; delete a file there to measure it again", file=sys.stderr)


if __name__ == "__main__":
    main()
