"""Records replay files and interrupted sweeps. 8daa4824 wrote the archives in `files/8daa4824`, from its own checkout:

    python -m tests.released.store_laboratory FOLDER

`examples.tar.xz` has that release's examples, whose protocols some of the runs use. A replay file names such a protocol
by its absolute path, which is made relative here.
"""

import json
import shlex
import shutil
import subprocess
import sys
import tempfile
from contextlib import chdir, suppress
from pathlib import Path

import rayrdma

from .storing import write_archive

EXAMPLES = Path(rayrdma.__file__).parents[1] / "examples"
MAJORITY = "p0:two-neighbourhoods,p1:two-neighbourhoods,p5:two-neighbourhoods,p6:two-neighbourhoods"
FAULTS = "--schedule jitter --crash p0@3 --pause p1@2-9"
COMMANDS = f"""\
run paxos {FAULTS}
run paxos --schedule adversary --crash p1@4:restart --partition p0|p1,p2@1-9
run paxos --crash p0@0,p1@0
run paxos --processes 5 --schedule jitter --partition p0>p1-p4@1-12
run paxos --processes 5 --schedule jitter --partition p0,p1|p2-p4@0-20+5
run paxos-two-phase {FAULTS}
run fast-paxos {FAULTS}
run disk-paxos {FAULTS} --rounds 2
run disk-paxos-two-phase --schedule adversary --crash p0@5:restart,m1@2
run protected-memory-paxos --schedule adversary --crash p0@write:2,m2@0 --rounds 3
run protected-memory-paxos --machines 3 --partition node0|node1,node2@1-40
run aligned-paxos --schedule jitter --machines 3 --crash node0@2
run pbft --processes 4 --schedule jitter --byzantine p0:equivocate
run pbft --processes 4 --byzantine p0:twins
run fab --processes 6 --schedule jitter --byzantine p0:silent
run cheap-quorum --byzantine p0:leader-splits
run robust-backup-paxos --byzantine p1:rewrites-history
run preferential-paxos --byzantine p2:claims-top
run fast-and-robust --byzantine p0:equivocate --pause p1@2-9
run ben-or --processes 5 {FAULTS}
run hybrid-ben-or --topology petersen --schedule jitter --crash random:0.4
run hybrid-ben-or-common-coin --topology torus --sizes 4,4 --crash worst:0.5@2
run hybrid-ben-or-registers --topology ring --processes 5 {FAULTS}
run mixed-consensus --topology star --processes 5 {FAULTS}
run mm-paxos --topology petersen --schedule adversary --crash worst:0.5
run mm-paxos --topology ring --processes 10 --crash worst:0.7
run mm-paxos-optimal --topology ring --processes 6 {FAULTS}
run mm-paxos-linear --topology petersen {FAULTS}
run mm-paxos-linear --topology torus --sizes 4,4 --schedule adversary --crash random:0.4@2
run mm-paxos-linear --topology ring --processes 10 --crash worst:0.7
run mm-paxos-linear --topology random-regular --processes 12 --degree 3 --schedule jitter --crash p0@3:restart
run mm-paxos-linear --topology ring --processes 6 --schedule jitter --partition p0,m0|p1-p5,m1-m5@1-15
run mm-broadcast --topology petersen --byzantine p0:equivocate
run mm-robust-paxos --topology ring --processes 5 {FAULTS}
run mm-robust-paxos --topology petersen --byzantine {MAJORITY}
run mm-robust-paxos --topology ring --processes 10 --byzantine {MAJORITY}
run mm-robust-paxos --topology ring --processes 5 --schedule jitter --byzantine p1:outbids
run mm-robust-paxos --topology ring --processes 5 --partition p0,m0|p1-p4,m1-m4@1-15
run examples/own_protocol.py:CompareAndSwap --inputs red,green,blue {FAULTS}
run examples/own_protocol.py:CompareAndSwap --schedule jitter --crash p1@1:restart
run examples/closed_register.py:ClosedRegister --schedule adversary
run examples/register.py:SharedRegister {FAULTS}
run examples/thousand.py:ProxyVoting --topology petersen --crash p2@0
run examples/problems/broadcast.py:Bracha --processes 4 --schedule jitter --byzantine p1:silent
run examples/problems/broadcast.py:FewEchoes --byzantine p0:examples/problems/broadcast.py:TwoFaced
run examples/problems/commit.py:SwapCommit {FAULTS}
run examples/problems/set_agreement.py:ThreeAnnouncers
explore examples/register.py:SharedRegister,writes_back=false --jobs 1
explore examples/problems/commit.py:GivesUp --jobs 1
explore naive-write-and-decide --strategy exhaustive
explore naive-write-and-look --jobs 1
explore naive-lease --jobs 1
"""
IN_PYTHON = "Experiment disk-paxos"
SWEEPS = {
    "built-in": {
        "protocols": ["mm-paxos-linear", "paxos"],
        "topologies": ["ring"],
        "processes": [5, 8],
        "fractions": [0, 0.6],
        "seeds": 2,
        "schedule": "jitter",
    },
    "own": {
        "protocols": ["examples/problems/set_agreement.py:ThreeAnnouncers", "examples/own_protocol.py:CompareAndSwap"],
        "processes": [5],
        "fractions": [0, 0.4],
        "seeds": 3,
        "schedule": "jitter",
    },
}
"""The arguments of each `rayrdma.Sweep`. They run where `examples` is."""


def run_json(*arguments):
    finished = subprocess.run([sys.executable, "-m", "rayrdma", *arguments, "--json"], capture_output=True)
    assert finished.stdout, (arguments, finished.stderr)
    return finished.returncode, json.loads(finished.stdout)


def relative(path):
    return path.read_bytes().replace(f"{Path.cwd()}/".encode(), b"")


def files_below(folder):
    return {str(path): relative(path) for path in sorted(Path(folder).rglob("*")) if path.is_file()}


def record_in_python(folder):
    """Record the faults and the inputs that the command line cannot express."""
    faults = [rayrdma.LostCompletion(0, 1, rayrdma.After("write", 1)), rayrdma.ClockSkew(1, 4, 30)]
    run = rayrdma.RunConfig(schedule="jitter", seed=11, storage=folder)
    rayrdma.Experiment("disk-paxos", [b"\xff", b"", b"c"], run=run, faults=faults).run()


def record_replays():
    """Return the replay files, and an index with the command and the outcome of each."""
    files, index = {}, []
    for number, line in enumerate([*COMMANDS.splitlines(), IN_PYTHON]):
        if line == IN_PYTHON:
            record_in_python(f"runs{number}")
        else:
            seed = [] if "exhaustive" in line else ["--seed", "11"]
            run_json(*shlex.split(line), *seed, "--out", f"runs{number}")
        protocol = line.split()[1].rpartition(":")[2].partition(",")[0]
        found = sorted(Path(f"runs{number}").rglob("replay.json"))  # a search also writes a smaller run
        assert found, line
        for file in found:
            code, result = run_json("replay", str(file))
            name = f"{len(index):02}-{protocol}.json"
            files[name] = relative(file)
            outcome = {key: result[key] for key in ("verdict", "decisions")}
            index.append({"file": name, "command": line, "exit": code, **outcome})
    return files | {"index.json": json.dumps(index, indent=1).encode()}


def interrupt_halfway(description, done, total):
    if total > 2 and done >= total // 2 and "bounds" not in description:
        raise KeyboardInterrupt


def record_sweeps():
    """Return each sweep's folder after Ctrl-C, and the table of the same sweep without it."""
    files = {}
    for name, arguments in SWEEPS.items():
        with suppress(KeyboardInterrupt):
            rayrdma.Sweep(**arguments, jobs=1).run(name, interrupt_halfway)
        finished = rayrdma.Sweep(**arguments, jobs=1).run(f"finished-{name}")
        files |= files_below(name) | {f"{name}.csv": relative(Path(finished.table))}
    return files


if __name__ == "__main__":
    folder = Path(sys.argv[1]).absolute()
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        shutil.copytree(EXAMPLES, "examples", ignore=shutil.ignore_patterns("__pycache__"))
        write_archive(folder / "examples.tar.xz", files_below("examples"))
        write_archive(folder / "sweeps.tar.xz", record_sweeps())
        write_archive(folder / "replays.tar.xz", record_replays())
