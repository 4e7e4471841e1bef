"""Runs scenarios in a release's simulated cluster, and archives the files that the release writes there.

It uses private names that b1d32aa9, 1556f0b7, 8423f0c3 and 8daa4824 share.
"""

import io
import sys
import tarfile
import tempfile
import time
from contextlib import chdir
from pathlib import Path
from unittest.mock import patch

import rayrdma
from rayrdma.cli import main
from rayrdma.testing import SimulatedCluster
from rayrdma.testing.world.volatile_disk import Directory

START_NS = 1_767_225_600 * 10**9
"""2026-01-01. A simulation normally starts in 2030, and its timers would then not be due on a real cluster."""
POLL_S = 0.001
FIRST_SEED = 10**9
"""No test uses such a seed. With the same one, it could draw a stored claim's id, and take that claim for its own."""

archives: dict[str, dict[str, bytes]] = {}
requested_snapshots: set[str] = set()


def pattern(size, period):
    """Return bytes that compress well, but change if a piece is lost, repeated or out of order."""
    return (bytes(range(period)) * (size // period + 1))[:size]


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(POLL_S)


def is_snapshot_due(checkpoints, journal, state_bytes, now):
    name = checkpoints._storage.name
    if name not in requested_snapshots or journal is None:
        return False
    requested_snapshots.remove(name)
    return True


def store_snapshots(*names):
    requested_snapshots.update(names)
    wait_until(lambda: not requested_snapshots)
    time.sleep(0.5)


def files_in(directory, prefix):
    for name, node in sorted(directory.cached.items()):
        if isinstance(node, Directory):
            yield from files_in(node, f"{prefix}/{name}")
        else:
            yield f"{prefix}/{name}", bytes(node.cached)


def capture(cluster, scenario, *backups):
    """Add backups of these actors to a new archive, and whatever the storage has synced."""
    disk = cluster._world.disk
    archive = archives[scenario] = {}
    disk._files.mkdir(Path("/", scenario), 0o777)
    with patch.object(Path, "is_dir", return_value=True):  # the backups' directory is only on the simulated disk
        for name in backups:
            assert main(["backup", name, f"/{scenario}/{name}.backup", "--storage-path", disk.path]) == 0
    archive.update(files_in(disk._files._find(Path("/", scenario)), "backups"))
    synced = disk._files.after_power_loss(lambda change: False)
    archive.update(files_in(synced._find(Path(disk.path)), "storage"))


def hide_path(module):
    """Keep the directory of a module out of the storage, which records its file."""
    module.__file__ = module.__spec__.origin = f"{module.__name__}.py"


def create(cls, name, *args, **options):
    return rayrdma.replicated(**options)(cls).options(name=name).remote(*args)


def write_archive(path, files):
    with tarfile.open(path, "w:xz") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))


def store_all(scenarios, first_seed=FIRST_SEED, on_three_nodes=()):
    """Run the scenarios that the command line ``FOLDER [SCENARIO...]`` selects, and write their archives."""
    from rayrdma.actors.objects.replica.checkpoints import Checkpoints  # only the releases have this path

    folder = Path(sys.argv[1]).absolute()
    Checkpoints._is_due = is_snapshot_due
    for name, module in list(sys.modules.items()):
        if name.startswith("rayrdma.testing") and hasattr(module, "START_OF_TIME_NS"):
            module.START_OF_TIME_NS = START_NS
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        for seed, (name, store) in enumerate(scenarios.items(), first_seed):
            if name in (sys.argv[2:] or scenarios):
                with SimulatedCluster(seed, nodes=3 if name in on_three_nodes else 1) as simulated:
                    store(simulated)
    for name, files in archives.items():
        write_archive(folder / f"{name}.tar.xz", files)
