"""The simulated operating system, disk and module views, as the framework's own code uses them."""

import errno
import importlib
import os
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import cloudpickle
import pytest

from rayrdma.framework.code.bundle import bundle_class
from rayrdma.framework.code.importer import BundleImporter, make_class_loader
from rayrdma.framework.determinism.install import installed
from rayrdma.framework.node import dialing, log_directory, markers, membership
from rayrdma.framework.persistence import pool_replay, storage_config
from rayrdma.framework.replica import watchdog
from rayrdma.framework.spec.limits import NO_LIMIT, shape_for
from rayrdma.framework.storage import paths
from rayrdma.framework.storage.files import Folder, StorageProblem
from rayrdma.framework.storage.operations import Append, Get, Put
from rayrdma.model.errors import UsageError
from rayrdma.testing.world import clock, threads
from rayrdma.testing.world.disk import Disk
from rayrdma.testing.world.host import Host
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import Linker
from rayrdma.testing.world.modules import Modules
from rayrdma.transports.shm.segment import NoRoom


@contextmanager
def simulated(seed=0):
    kernel = Kernel(seed)
    linker, host, disk = Linker(kernel), Host(kernel), Disk(kernel)
    for part in threads, clock:
        part.install(kernel, linker)
    for part in host, disk, Modules(kernel):
        part.install(linker)
    linker.link()

    def run(function, process=None):
        """Call a function in a process, by default a new one on node 0. Return the process and the result."""
        process, results = process or kernel.spawn_process(kernel.nodes[0], "worker"), []
        kernel.spawn(process, lambda: results.append(function()), "main")
        kernel.sleep(0.1)
        return process, results[0] if results else None

    try:
        yield SimpleNamespace(kernel=kernel, host=host, disk=disk, run=run)
        assert not kernel.crashes
    finally:
        kernel.close()
        linker.unlink()
        host.close()


def create_directory(owner):
    directory = log_directory.LogDirectory("rayrdma-test")
    directory.create(shape_for(NO_LIMIT), 4, owner.pid)
    directory.membership.assign_ids((0, 4))
    return directory


def test_each_node_has_its_own_shared_memory_which_ends_with_its_raylet():
    descriptors = len(os.listdir("/proc/self/fd"))
    with simulated() as world:
        raylet = world.kernel.spawn_process(world.kernel.nodes[0], "raylet")
        directory = create_directory(raylet)
        directory.membership.claim_id()
        remote = world.kernel.spawn_process(world.kernel.add_node(), "remote")
        assert world.run(lambda: directory.reload().removed, remote)[1] is True
        assert world.run(lambda: directory.reload().removed)[1] is False
        world.kernel.kill(raylet)
        assert directory.removed
    assert not directory.path.parents[1].exists()
    assert len(os.listdir("/proc/self/fd")) <= descriptors


@pytest.mark.slow
def test_a_killed_test_leaves_no_shared_memory():
    program = """
from rayrdma.testing.world import kernel, shared_memory
import os
memory = shared_memory.SharedMemory(kernel.Kernel(0))
print(os.fspath(memory), flush=True)
os.kill(os.getpid(), 9)
"""
    child = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True, check=False)
    assert child.returncode == -signal.SIGKILL
    scratch, deadline = Path(child.stdout.strip()).parent, time.monotonic() + 60
    assert scratch.name.startswith("simulated-")
    while scratch.exists():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_a_process_holds_its_id_and_its_mutex_until_it_dies():
    with simulated() as world:
        members = create_directory(world.kernel.process).membership

        def serve():
            members.register(members.claim_id(process=1).process)
            members.mutex(1).hold()
            world.kernel.sleep(1000)

        process, _ = world.run(serve)
        assert members.pid(1) == process.pid
        assert members.claim_id(leads=True).process == 0
        world.kernel.pause(process)
        assert not dialing.is_process_running(process.pid)
        assert not membership.is_process_dead(process.pid)
        assert not members.mutex(1).wait_for_holder_death(1)
        world.kernel.call_later(1, partial(world.kernel.kill, process))
        assert members.mutex(1).wait_for_holder_death(100)
        assert world.kernel.now < 3
        assert list(members.alive()) == []
        assert members.claim_id(process=1).life == 3


def test_full_shared_memory_refuses_only_new_allocations():
    with simulated() as world:
        directory, node = create_directory(world.kernel.process), world.kernel.nodes[0]
        directory.segments.create([0], ())
        directory.segments.attach(0, 1)
        world.host.fill_shared_memory(node, True)
        directory.segments.attach(0, 1)
        with pytest.raises(NoRoom):
            directory.segments.attach(0, 2)
        with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
            directory.membership.register(1)
        world.host.fill_shared_memory(node, False)
        directory.segments.attach(0, 2)
        world.host.wipe(node)
        assert directory.removed


def test_a_strike_expires_in_virtual_time():
    with simulated() as world:
        path = create_directory(world.kernel.process).path
        watchdog.SharedMarkers(path).mark_suspect("actor", "it hangs")
        world.kernel.sleep(markers.STRIKE_LIFETIME_S - 1)
        assert watchdog.SharedMarkers(path).suspects == {"actor": "it hangs"}
        world.kernel.sleep(2)
        assert not watchdog.SharedMarkers(path).suspects


def test_each_process_has_its_own_environment():
    with simulated() as world:
        process = world.kernel.spawn_process(world.kernel.nodes[0], "worker", {"RAYRDMA_STORAGE_PATH": "/data"})
        assert world.run(storage_config._path_from_environment, process)[1] == "/data"
        assert storage_config._path_from_environment() == ""


def hang():
    pool_replay.begin_step("replaying", 5)
    time.sleep(100)


def crash():
    pool_replay.begin_step("replaying", 5)
    os._exit(3)


def test_a_subprocess_returns_fails_or_times_out():
    with simulated() as world:
        assert pool_replay.call_in_subprocess(partial(sorted, "ba")) == ["a", "b"]
        assert pool_replay.call_in_subprocess(partial(int, "x")).startswith("ValueError: invalid literal")
        assert pool_replay.call_in_subprocess(hang) == "replaying does not end"
        assert pool_replay.call_in_subprocess(crash) == "replaying ends the process with exit code 3"
        with pytest.raises(TimeoutError):
            pool_replay.call_in_subprocess(hang, 2)
        parent, _ = world.run(partial(pool_replay.call_in_subprocess, hang))
        world.kernel.kill(parent)
        world.kernel.sleep(0.1)
        assert list(world.kernel.processes.values()) == [world.kernel.process]


def test_a_power_loss_keeps_what_was_synced_and_may_lose_the_rest(tmp_path):
    stream, outcomes = "00000001/log", set()
    for seed in range(12):
        with simulated(seed) as world:
            files = Folder(tmp_path)
            files.execute(Put("file", b"old"))
            files.execute(Append(stream, b"first"))
            world.disk.slow(1)
            writer, _ = world.run(partial(files.execute, Append(stream, b"second" * 10)))
            world.kernel.kill(writer)
            world.disk.lose_power()
            assert Folder(tmp_path).execute(Get("file")) == [b"old"]
            first, *rest = Folder(tmp_path).execute(Get(stream))
            assert first == b"first"
            outcomes.add(b"second" * 10 in rest)
    assert outcomes == {False, True}
    assert not list(tmp_path.iterdir())


def test_the_disk_fails_on_demand():
    with simulated() as world:
        put = partial(Folder(Path(world.disk.path)).execute, Put("file", b""))
        world.disk.full = True
        with pytest.raises(StorageProblem, match=os.strerror(errno.ENOSPC)):
            put()
        world.disk.full = False
        world.disk.fail_next_sync()
        with pytest.raises(StorageProblem, match=os.strerror(errno.EIO)):
            put()
        put()


def test_a_bucket_is_refused():
    with simulated(), pytest.raises(UsageError, match="a simulated cluster has no buckets"):
        paths.actor_path_of("s3://bucket/folder", "name")


def test_each_replica_imports_its_own_copy_of_a_module(tmp_path, monkeypatch):
    (tmp_path / "simulated_shop.py").write_text("class Shop:\n    pass\n")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("simulated_shop")
    for patches in "install", "install_ray_guard":  # they need the parts of the world that are missing here
        monkeypatch.setattr(f"{make_class_loader.__module__}.{patches}", lambda: None)
    finders = list(sys.meta_path)
    try:
        with simulated() as world:
            code = bundle_class(module.Shop, {})
            loaded = [world.run(lambda: make_class_loader(BundleImporter(), code)(b"")) for _ in range(2)]
            assert len({module.Shop, *(cls for _, cls in loaded)}) == 3
            for process, cls in loaded:
                assert world.run(partial(cloudpickle.loads, code.kind), process)[1] is cls
            assert (sys.modules["simulated_shop"], sys.meta_path) == (module, finders)
        assert (sys.modules["simulated_shop"], sys.meta_path) == (module, finders)
    finally:
        del sys.modules["simulated_shop"]


def test_loading_a_local_class_leaves_the_original_alone():
    class Local:
        def method(self):
            return 1

    method = Local.method
    with installed(), simulated() as world:  # as in a `World`, because the patches cannot be applied inside one
        code = bundle_class(Local, {}, Local())
        _, loaded = world.run(lambda: make_class_loader(BundleImporter(), code)(b""))
    assert loaded is not Local
    assert loaded().method() == 1
    assert Local.method is method
