"""What does not fit: a value its register, a register its memory. One line that says what would."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from rayrdma.cli import main
from rayrdma.laboratory.experiment import Experiment, RunConfig
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.protocols import ProtectedMemoryPaxos
from tests.needs import require_user_namespaces

pytestmark = pytest.mark.live

LONG = "x" * 300


@pytest.mark.slow
def test_a_value_too_large_for_its_register_is_wrong_usage(
    on_ray: str, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    command = ["run", "protected-memory-paxos", "--engine", "ray", "--out", str(tmp_path)]
    code = main([*command, "--inputs", f"{LONG},b,c"])
    output, errors = capsys.readouterr()
    assert (code, output) == (64, "")
    assert re.fullmatch(r"rayrdma: a value of 311 bytes does not fit .* holds 256; .*--register-bytes.*\n", errors), (
        errors
    )
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["shm", "ray-channel"])
def test_the_limit_can_be_raised(on_ray: str, transport: str) -> None:
    inputs = ["x" * 20_000, "b", "c"]
    config = RunConfig("ray", transport, register_bytes=20_100, rounds=3)
    result = Experiment(ProtectedMemoryPaxos, inputs, run=config).run()
    assert result.verdict == "decided"
    assert result.decisions == dict.fromkeys(["p0", "p1", "p2"], inputs[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("transport", "message"),
    [
        ("shm", r"^a memory needs \d+ bytes in /dev/shm/rayrdma-\w+, where \d+ are free; .* or lower register_bytes"),
        ("ray-channel", r"^a memory needs \d+ bytes in /dev/shm/rayrdma-\w+/\w+, where \d+ are free; .* or lower reg"),
    ],
    ids=["shm", "ray-channel"],
)
def test_no_room_for_the_registers(on_ray: str, transport: str, message: str) -> None:
    config = RunConfig("ray", transport, register_bytes=10**11)
    with pytest.raises(EnvironmentProblem, match=message) as caught:
        Experiment(ProtectedMemoryPaxos, run=config).run()
    assert "\n" not in str(caught.value)


STORE = """
import os
from functools import partial

import cloudpickle

from rayrdma.framework.code.bundle import bundle_class
from rayrdma.framework.primitives.collections import Entries
from rayrdma.framework.api.joined import Joined
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.segments import MachineShare
from rayrdma.framework.spec.limits import NO_LIMIT, shape_for
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.model.errors import UsageError
from rayrdma.framework.core.consensus.entries import MemorySet

folder, memories = LogDirectory("full"), (0, 1, 2)
folder.create(shape_for(NO_LIMIT), 2, os.getpid())
here = MachineShare("", 0, memories, (0, 2), "")
folder.add_memory_set((here,), here)
folder.segments.activate(MemorySet(0, memories))
shape = folder.segments.shape
reads = {"update": False, "pop": False, "clear": False, "size": True}
code = bundle_class(Entries, reads)
spec = ActorSpec("Dict()", reads, cloudpickle.dumps(Entries()), 2, 3, shape, ("",), code=code, present=code)
replicas = [LocalReplica(folder, spec, partial(folder.membership.claim_id, leads)) for leads in (True, False)]
store, count = Joined("full", folder, spec, replicas[0]), 0
"""

OUTGROWS = """
try:
    while True:
        store.update({count: os.urandom(1 << 20)})
        count += 1
except UsageError as error:
    print(error)
assert store.size() == count > 5
store.pop(0)
store.update({"small": 1})
store.clear()
store.update({0: os.urandom(1 << 20)})
print(store.size(), [replica.reporter.status().trouble for replica in replicas])
for replica in replicas:
    replica.leave()
"""


SNAPSHOTS = """
from rayrdma.framework.core.consensus.entries import Chunk, snapshot_region
from rayrdma.transports.shm.files import FileEndpoint

store.update({"small": 1})
[region] = [region for region in shape.regions(2) if region.name == snapshot_region(1)]
endpoints = [FileEndpoint(folder.segments.attach(memory), region, 1, 0) for memory in memories]
for register in range(4):
    print(replicas[0]._supervisor.incarnation.capacity(12 << 20) / 2**20)
    snapshot = Chunk(0, bytes(12 << 20))
    for endpoint in endpoints:
        endpoint.write_values(register, [snapshot])
for replica in replicas:
    replica.leave()
"""


def on_small_machine(program: str) -> list[str]:
    """Run a program with a `STORE` in a private /dev/shm of 64 MB, and return its output."""
    require_user_namespaces()
    small = 'mount -t tmpfs -o size=64m tmpfs /dev/shm && exec "$0" -c "$1"'
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", small, sys.executable, STORE + program]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


@pytest.mark.slow
def test_two_snapshots_do_not_lower_the_limit_that_has_set_memory_aside_for_them(private: tuple[str, Path]) -> None:
    without, *with_snapshots = map(float, on_small_machine(SNAPSHOTS))
    assert with_snapshots == pytest.approx([without, without, without - 3], abs=0.1)


@pytest.mark.slow
def test_a_state_that_outgrows_its_machine_is_refused_and_can_be_emptied(private: tuple[str, Path]) -> None:
    refused, after = on_small_machine(OUTGROWS)
    match = re.match(r"the state would take \d+ bytes, but the limit is (\d+): remove data from it, or ", refused)
    assert match is not None
    assert 10**7 <= int(match[1]) <= (64 << 20) // 3  # the state itself is not in /dev/shm
    assert after == "1 ['', '']"
