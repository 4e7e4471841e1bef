"""Runs commands that need a cluster, and describes their output in the form of `surface.txt`.

8423f0c3 wrote these files in `files/8423f0c3`, with ``python -m tests.released.commands FILE``:

    ray-runs.txt     the verdicts, exit codes and JSON keys of `RAY_RUNS`
    inspection.txt   the exit codes and JSON keys of `INSPECTIONS`
    replays.jsonl    the replay files of `RECORDED_RUNS`, each with its verdict and decisions
"""

import asyncio
import io
import json
import shlex
import sys
import tempfile
from contextlib import chdir, redirect_stdout, suppress
from pathlib import Path

import rayrdma
from rayrdma.cli import main

from .surface import keys, write

RAY_RUNS = {
    "decided": "paxos",
    "blocked": "paxos --crash p0@0,p1@0 --timeout 2",
    "crash": "protected-memory-paxos --crash p0@write:1,m2@0",
    "byzantine": "fast-and-robust --byzantine p0:equivocate",
    "grouped": "hybrid-ben-or --topology petersen --processes-per-actor 5",
    "traced": "disk-paxos --transport shm --trace --rounds 3",
    "channel": "protected-memory-paxos --transport ray-channel",
    "no-transport": "disk-paxos --transport no-such-transport",
}
STABLE_VALUES = "verdict", "engine", "protocol", "processes", "memories", "rounds", "violations", "never_struck"
RECORDINGS = 5

INSPECTIONS = """\
calls desk
calls desk --all
calls desk waiting --variables
calls desk finished
calls desk failed
calls desk unknown
calls desk --variables
calls nobody
show desk
show desk rows[0]
show desk unknown
cancel desk waiting
cancel desk finished
cancel desk unknown
stop desk
stop spare --delete
stop nobody
"""

RECORDED_RUNS = """\
paxos --schedule adversary --partition p0|p1,p2@1-9
paxos --crash p0@0,p1@0
disk-paxos --schedule jitter --pause p1@2-9 --rounds 2
protected-memory-paxos --schedule adversary --crash p0@write:2,m2@0
aligned-paxos --schedule jitter --machines 3 --crash node0@2
fast-and-robust --byzantine p0:equivocate
pbft --processes 4 --schedule jitter --byzantine p0:silent
hybrid-ben-or --topology petersen --crash p1@0,p2@3
mm-paxos --topology ring --processes 5 --schedule jitter --crash p0@3
"""


class Desk:
    def __init__(self):
        self.rows = ["first"]

    async def serve(self, seconds):
        await asyncio.sleep(float(seconds))
        return seconds


def run_json(line):
    """Run a command with ``--json``. Return its exit code and its output, which is None if it printed nothing."""
    out = io.TextIOWrapper(io.BytesIO(), "utf-8")
    with redirect_stdout(out):
        code = main([*shlex.split(line), "--json"])
    out.flush()
    return code, json.loads(out.buffer.getvalue() or b"null")


def describe_ray_run(name):
    code, result = run_json(f"run {RAY_RUNS[name]} --engine ray")
    items = {f"exit {code}", *keys(result)}
    if result is not None:
        items.update(f".{key}={result[key]}" for key in STABLE_VALUES)
        items.update(f"file {path.name}" for path in Path(result["folder"]).iterdir())
    return items


def describe_inspections(cluster):
    desk, spare = (rayrdma.replicated(Desk).options(name=name).remote() for name in ("desk", "spare"))
    spare.serve(0)
    desk.serve.options(call_id="finished")(0.1)
    with suppress(ValueError):
        desk.serve.options(call_id="failed")("never")
    desk.serve.options(call_id="waiting").remote(3600)
    cluster.advance(1)
    found = {}
    for line in INSPECTIONS.splitlines():
        code, result = run_json(line)
        found[f"rayrdma {line} --json"] = {f"exit {code}", *keys(result)}
    return found


def record_ray_runs():
    from rayrdma.actors.ray_support.cluster import ray_session
    from tests.ray_home import use_ray_home

    use_ray_home()
    with ray_session():
        first, *others = ({name: describe_ray_run(name) for name in RAY_RUNS} for _ in range(RECORDINGS))
    unstable = {(name, item) for other in others for name in RAY_RUNS for item in first[name] ^ other[name]}
    assert not unstable, f"these depend on a race: {sorted(unstable)}"
    return write(first)


def record_inspections():
    from rayrdma.testing import SimulatedCluster

    with SimulatedCluster() as cluster:
        return write(describe_inspections(cluster))


def record_replays():
    lines = []
    for line in RECORDED_RUNS.splitlines():
        code, result = run_json(f"run {line} --seed 11")
        replay = json.loads(Path(result["folder"], "replay.json").read_text())
        run = {"exit": code, "verdict": result["verdict"], "decisions": result["decisions"], "replay": replay}
        lines.append(json.dumps(run, separators=(",", ":")) + "\n")
    return "".join(lines)


RECORDERS = {"ray-runs.txt": record_ray_runs, "inspection.txt": record_inspections, "replays.jsonl": record_replays}

if __name__ == "__main__":
    file = Path(sys.argv[1]).absolute()
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        file.write_text(RECORDERS[file.name]())
