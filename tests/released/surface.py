"""What is public, a line each, as this version of the library has it.

``python tests/released/surface.py`` prints it; of an earlier release, too, if that comes first in PYTHONPATH.
"""

from __future__ import annotations

import inspect
import io
import json
import re
import shlex
import sys
import tempfile
from collections.abc import Iterator
from contextlib import chdir, redirect_stderr, redirect_stdout, suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import typer

DOCUMENTED = {
    "rayrdma.checks.history": "History read_history",
    "rayrdma.checks.linearizability": "check_linearizability",
    "rayrdma.checks.memory_history": "memory_history",
    "rayrdma.checks.omega": "Traffic last_third leaders traffic",
    "rayrdma.checks.specifications": "Register",
    "rayrdma.cli": "main",
    "rayrdma.clusters.topology": "Topology make_topology",
    "rayrdma.integrations.optuna": "JournalBackend",
    "rayrdma.laboratory.checks.history": "History read_history",
    "rayrdma.laboratory.checks.linearizability": "check_linearizability",
    "rayrdma.laboratory.checks.omega": "Traffic last_third leaders traffic",
    "rayrdma.laboratory.checks.specifications": "Register",
    "rayrdma.laboratory.simulator.kernel": "Kernel",
    "rayrdma.laboratory.simulator.run": "observe",
    "rayrdma.laboratory.simulator.schedule": "Timely",
    "rayrdma.laboratory.studies.scale.run": "ScaleConfig run_scale",
    "rayrdma.model.graph": "complete",
    "rayrdma.model.regions": "Value",
    "rayrdma.model.trace": "Noted TookEffect",
    "rayrdma.protocols.mm_paxos": "Answers MMPaxos",
    "rayrdma.protocols.omega": "Omega OmegaOverLossyLinks",
    "rayrdma.protocols.paxos": "Paxos PaxosTwoPhase",
    "rayrdma.protocols.robust_backup": "RobustBackup",
    "rayrdma.replication.machine": "now random",
    "rayrdma.results.diagram": "page",
    "rayrdma.scale": "ScaleConfig run_scale",
    "rayrdma.simulator.kernel": "Kernel",
    "rayrdma.simulator.run": "observe",
    "rayrdma.simulator.schedule": "Timely",
    "rayrdma.studies.scale.run": "ScaleConfig run_scale",
    "rayrdma.testing": "Deadlock SimulatedCluster",
    "rayrdma.transports.storage": "SnapshotFolder",
    "rayrdma.typed": "blocking direct",
}
"""What README, docs, examples and docstrings of a release import, beside ``rayrdma`` itself."""


Item = tuple[str, str]
"""Something public, and one thing that it has or takes."""


def names() -> Iterator[Item]:
    """Of Python."""
    import rayrdma

    for name in rayrdma.__all__:
        yield "rayrdma", name  # a constant or an exception may have nothing else to describe
        yield from describe(f"rayrdma.{name}", getattr(rayrdma, name))
    for module, those in DOCUMENTED.items():
        with suppress(ImportError):
            found = import_module(module)
            for name in those.split():
                if hasattr(found, name):
                    yield module, name
                    yield from describe(f"{module}.{name}", getattr(found, name))


def unexported() -> Iterator[Item]:
    """What the reference documents of classes that programs use without importing or constructing them."""
    with suppress(ImportError):
        from rayrdma.actors.replicated.api.decorator import Method
        from rayrdma.actors.replicated.primitives.base import Options

        yield from ((name, item) for name, item in describe("methods of a handle", Method) if item.startswith("."))
        yield from (("options of primitives", name) for name in Options.__annotations__)


def describe(name: str, found: Any) -> Iterator[Item]:
    """What a class has, and what a call takes."""
    yield from ((name, item) for item in takes(found))
    for attribute in dir(found) if isinstance(found, type) else ():
        owner = next((base for base in found.__mro__ if attribute in vars(base)), found)
        if attribute.startswith("_") or not owner.__module__.startswith("rayrdma"):
            continue
        value = inspect.getattr_static(found, attribute)
        value = getattr(value, "__func__", value)
        constant = f"={plain(value)}" if isinstance(value, bool | int | float | str | tuple) else ""
        yield name, f".{attribute}{constant}"
        if inspect.isfunction(value):
            yield from ((name, f".{attribute}{item}") for item in takes(value))


def takes(found: Any) -> Iterator[str]:
    """The arguments of a call: those that have to be given, and the place and default of each other one."""
    try:
        parameters = inspect.signature(found).parameters.values()
    except (TypeError, ValueError):
        return
    required = [each.name for each in parameters if each.default is each.empty and each.kind not in (2, 4)]
    yield f"({', '.join(required)})"
    for place, each in enumerate(parameters):
        if each.default is not each.empty:
            where = "" if each.kind is each.KEYWORD_ONLY else f"{place}: "
            yield f"({where}{each.name}={plain(each.default)})"


def plain(value: Any) -> str:
    """A default without what differs from run to run, or from room to room."""
    return re.sub(r" at 0x\w+|rayrdma\.[\w.]*\.|<locals>\.", "", repr(value))


def commands() -> Iterator[Item]:
    """Of the command line, with options and defaults."""
    from rayrdma.cli import app

    for name, command in typer.main.get_command(app).commands.items():  # type: ignore[attr-defined]
        for parameter in command.params:
            default = f"={parameter.default}" if parameter.default is not None else ""
            for option in (*parameter.opts, *parameter.secondary_opts):
                yield f"rayrdma {name}", f"{option if option[0] == '-' else option.upper()}{default}"


def choices() -> Iterator[Item]:
    """Names that commands take."""
    from rayrdma.faults.byzantine import BEHAVIOURS
    from rayrdma.protocols import NAMED

    yield from (("protocols", name) for name in NAMED)
    yield from (("behaviours", name) for name in BEHAVIOURS)


RUNS = """\
run paxos
run paxos --crash p0@0,p1@0
run disk-paxos --trace
run protected-memory-paxos --crash p0@write:2,m2@0 --rounds 2 --schedule adversary
run fast-and-robust --byzantine p0:equivocate
run hybrid-ben-or --topology petersen
run pbft --pause p1@3-9
run no-such-protocol
run paxos --no-such-option
explore paxos --budget 20 --jobs 1
explore no_majority.py:NoMajority --budget 50 --jobs 1
explore paxos --budget 200 --strategy exhaustive
mutants paxos --budget 50 --jobs 1
impossibility
topology file --file named.edgelist
scale --topology ring --processes 20 --engine sim
tradeoff --processes 20 --degrees 4
linearizable history.jsonl
linearizable wrong.jsonl
"""
"""Of each of these, the exit code and the keys of what ``--json`` prints."""

HISTORY = """\
{"format":"rayrdma-history","version":1,"object":"register"}
{"event":"invoke","client":"a","key":"x","operation":"write","argument":1}
{"event":"invoke","client":"b","key":"x","operation":"read","argument":null}
{"event":"ok","client":"a","response":null}
"""

FILES = {
    "no_majority.py": """\
from rayrdma.protocols.paxos import PaxosTwoPhase


class NoMajority(PaxosTwoPhase):
    name = "no-majority"

    def next_ballot(self):
        self.highest_seen += 1
        return self.highest_seen
""",
    "named.edgelist": "a b\nb c\nc d\n",
    "history.jsonl": HISTORY + '{"event":"ok","client":"b","response":null}\n{"event":"end","events":4}\n',
    "wrong.jsonl": HISTORY + '{"event":"ok","client":"b","response":2}\n{"event":"end","events":4}\n',
}


def runs() -> Iterator[Item]:
    """What commands say to programs."""
    from rayrdma.cli import main

    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        for name, text in FILES.items():
            Path(name).write_text(text)
        for line in RUNS.splitlines():
            out = io.TextIOWrapper(io.BytesIO(), "utf-8")
            with redirect_stdout(out), redirect_stderr(io.StringIO()):
                code = main([*shlex.split(line), "--json"])
            out.flush()
            said = out.buffer.getvalue() or b"null"  # type: ignore[attr-defined]
            yield from ((f"rayrdma {line} --json", item) for item in (f"exit {code}", *keys(json.loads(said))))


def keys(found: Any, path: str = "") -> Iterator[str]:
    """Each key of an object, with the kind of its value."""
    match found:
        case dict() if not path.endswith("versions"):
            for key, value in found.items():
                yield f"{path}.{key}"
                yield from keys(value, f"{path}.{key}")
        case list():
            for value in found:
                yield from keys(value, f"{path}[]")
        case str() | bool() | int() | float():
            yield f"{path} {'number' if type(found) in (int, float) else type(found).__name__}"


def surface() -> dict[str, set[str]]:
    """All of it."""
    found: dict[str, set[str]] = {}
    for name, item in (*names(), *unexported(), *commands(), *choices(), *runs()):
        found.setdefault(name, set()).add(item)
    return found


def read(text: str) -> dict[str, set[str]]:
    """What `write` wrote."""
    return {name: set(items) for name, *items in (line.split("\t") for line in text.splitlines())}


def write(found: dict[str, set[str]]) -> str:
    """A line for everything that is public: its name, and behind tabs what it has or takes."""
    return "".join("\t".join([name, *sorted(items)]) + "\n" for name, items in sorted(found.items()))


if __name__ == "__main__":
    sys.stdout.write(write(surface()))
