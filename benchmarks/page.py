"""Measures and writes every figure of docs/benchmarks.md, its chart, and the README's ratios: make compare PAGE=1

Results stay in ``build/benchmarks`` until the page is written, so a run that has failed continues where it stopped.
``python -m benchmarks.page SCRIPT FILE`` writes only one script's sections, from its output in a file.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

import msgspec

from benchmarks import comparison, states
from rayrdma.laboratory.bench.figures import Bench
from tests.machines.hosts import missing

ROOT = Path(__file__).parents[1]
SCRIPTS = (
    *("states", "patterns", "carriers", "failovers", "speed", "scale", "idle"),
    *("many", "many_messages", "moves", "pauses", "sizes", "keys", "io_calls", "bucket"),
)
"""The modules of this package whose tables fill the page's sections of the same names."""
ARGUMENTS = {"many": ("--objects", "5000"), "many_messages": ("--senders", "500")}
MEASURED_CODE = "actors", "rayrdma"
SECTION = re.compile(r"(<!-- generated: (\w+) -->)(.*?)\1", re.DOTALL)


def measured_commit() -> str:
    """Return the last commit that has changed the measured code. Exit if that code has changed since."""
    git = partial(subprocess.run, cwd=ROOT, capture_output=True, text=True)
    commit = git(["git", "log", "-1", "--format=%h", "--", *MEASURED_CODE]).stdout.strip()
    if not commit or git(["git", "status", "--porcelain", "--", *MEASURED_CODE]).stdout:
        sys.exit("the page names the commit that it has measured; commit your changes to actors/ and rayrdma/ first")
    return commit


def run_comparison() -> str:
    """Return the result of ``rayrdma compare`` as JSON."""
    from rayrdma.laboratory.bench.compare import compare  # needs PySyncObj, which only make compare installs

    return msgspec.json.encode(compare(lambda part, *_: print(f"  {part}", file=sys.stderr))).decode()


def tables_in(output: str) -> str:
    """Return the tables in a script's output, without the lines that Ray adds, even between two rows."""
    rows = "\n".join(line for line in output.splitlines() if line.startswith("|"))
    return re.sub(r"\n(?=.*\n\| --- )", "\n\n", rows)  # a blank line precedes each later header


def run_script(name: str) -> str:
    """Return the tables that a script prints."""
    command = [sys.executable, "-m", f"benchmarks.{name}", *ARGUMENTS.get(name, ())]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    tables = tables_in(done.stdout)
    if done.returncode or not tables:
        sys.exit(f"python -m benchmarks.{name} has failed; fix that, and run this command again to continue")
    return tables


def measure_once(path: Path, measure: Callable[[], str]) -> str:
    """Return the result that an unfinished run has left in a file, or else measure it and keep it there."""
    if not path.exists():
        print(f"measuring {path.name}", file=sys.stderr)
        path.write_text(measure(), "utf-8")
    return path.read_text("utf-8")


def replace_sections(path: Path, sections: Mapping[str, str]) -> None:
    """Replace the text between each pair of comments. A section without a new text raises KeyError."""
    page = SECTION.sub(lambda found: f"{found[1]}\n\n{sections[found[2]]}\n\n{found[1]}", path.read_text("utf-8"))
    path.write_text(page, "utf-8")


def write_pages(root: Path, commit: str, bench: Bench, tables: Mapping[str, str]) -> None:
    """Write the results of the comparison and the scripts' tables into the checkout at ``root``."""
    names = "python", "ray", "pysyncobj", "dbos", "temporalio"
    versions = ", ".join(f"{name} {bench.versions[name]}" for name in names if name in bench.versions)
    run = f"This run measured commit {commit} on {len(os.sched_getaffinity(0))} cores, with {versions}."
    replace_sections(root / "docs/benchmarks.md", {"run": run, **comparison.sections(bench.figures), **tables})
    headlines = {"headlines": comparison.headlines(bench.figures), "states": states.headlines(tables["states"])}
    replace_sections(root / "README.md", headlines)
    comparison.draw_chart(bench.figures, root / "docs" / "_static" / "benchmarks.svg")


def write_script(root: Path, name: str, output: str) -> None:
    """Write one script's tables into the checkout at ``root``, and keep all other sections."""
    tables = tables_in(output)
    if name not in SCRIPTS or not tables:
        sys.exit(f"give one of {', '.join(SCRIPTS)}, and a file with the tables that it has printed")
    texts = {root / "docs/benchmarks.md": tables}
    if name == "states":
        texts[root / "README.md"] = states.headlines(tables)
    for path, text in texts.items():
        kept = {found[2]: found[3].strip() for found in SECTION.finditer(path.read_text("utf-8"))}
        replace_sections(path, kept | {name: text})


def main() -> None:
    if len(sys.argv) == 3:
        return write_script(ROOT, sys.argv[1], Path(sys.argv[2]).read_text("utf-8"))
    if lack := missing():
        sys.exit(f"the rows between nodes need {lack}; run make compare without PAGE=1 for the other rows")
    commit = measured_commit()
    results = ROOT / "build" / "benchmarks" / commit
    results.mkdir(parents=True, exist_ok=True)
    bench = msgspec.json.decode(measure_once(results / "comparison", run_comparison), type=Bench)
    tables = {name: measure_once(results / name, partial(run_script, name)) for name in SCRIPTS}
    write_pages(ROOT, commit, bench, tables)
    shutil.rmtree(results)


if __name__ == "__main__":
    main()
