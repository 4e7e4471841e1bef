"""What a new cluster begins with, where an object has a storage."""

from __future__ import annotations

import contextlib
import os
import random
import secrets
import socket
import subprocess
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import cloudpickle
import msgspec
import pytest
import ray
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.caller.refs.actor_ref import find_running_actor
from rayrdma.framework.caller.refs.ray_actors import stop_helper_actors
from rayrdma.framework.code.bundle import bundle_class
from rayrdma.framework.core.consensus.entries import Batch, Command, MemorySet, Open
from rayrdma.framework.core.consensus.interface import UPGRADE
from rayrdma.framework.core.lifecycle.replay import read_stored_batch
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.directory.namespaces import running_actor_names
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.segments import MachineShare
from rayrdma.framework.persistence.ownership import (
    begin_epoch,
    end_epoch,
    write_first_heartbeat,
)
from rayrdma.framework.persistence.records import read_last_heartbeat, read_snapshot
from rayrdma.framework.persistence.storage_config import warn_not_stored
from rayrdma.framework.replica.journaler import Journaler
from rayrdma.framework.spec.actor_spec import ActorSpec, Storage
from rayrdma.framework.spec.limits import NO_LIMIT, shape_for
from rayrdma.framework.spec.settings import Settings
from rayrdma.framework.storage.epochs import claim_epoch
from rayrdma.framework.storage.file_names import snapshot_name
from rayrdma.framework.storage.files import open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal import Moved, SignOfLife
from rayrdma.framework.storage.journal_reader import read_epoch
from rayrdma.framework.storage.journal_writer import JournalWriter
from rayrdma.framework.storage.operations import Get, Put
from rayrdma.framework.storage.paths import actor_path_of
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.system.process.omega import is_process_dead
from tests.framework import decorated_shop
from tests.framework.shop import Shop, next_version
from tests.kills.storage_kills import StorageKills
from tests.leftovers import wait_for
from tests.simulated import in_client


def spec_of(place: Path, kind: type = Shop) -> ActorSpec:
    shop = kind()
    code = bundle_class(kind, {"sell": False}, shop)
    storage = Storage("shop", actor_path_of(str(place), "shop"))
    first = cloudpickle.dumps(shop)
    return ActorSpec("Shop", {"sell": False}, first, 3, 3, shape_for(NO_LIMIT), ("here",), code=code, storage=storage)


def begin(spec: ActorSpec) -> tuple[ActorSpec, int]:
    """The object as a cluster begins with it, and how much it has sold."""
    assert spec.storage is not None
    begun = begin_epoch(spec, spec.storage)
    return begun, cloudpickle.loads(begun.first).sold


HOUR = 3_600 * 10**9
"""In nanoseconds."""


def sell(spec: ActorSpec, *numbers: int) -> None:
    """As the leader of a cluster: one number an hour, from now on."""
    assert spec.storage is not None
    now = time.time_ns()
    batches = [Batch(now, 0, (Open("a"),))]
    for number, sold in enumerate(numbers, 1):
        batches.append(Batch(now + number * HOUR, 0, (Command(1 << 20, number, number, "sell", pack((sold,))),)))
    files, journal = open_storage_files(spec.storage.place), JournalWriter(spec.storage.epoch, "leader")
    run_storage_steps(files, journal.recover(0))
    run_storage_steps(files, journal.store([*map(ENCODE, batches)]))


@pytest.mark.slow
def test_the_next_cluster_has_what_was_answered_until_the_object_is_stopped(tmp_path: Path) -> None:
    first, sold = begin(spec_of(tmp_path))
    assert sold == 0
    sell(first, 3, 4)
    again, sold = begin(first)
    assert (sold, again.storage) == (0, first.storage), "the same cluster, whose actor was started again"
    second, sold = begin(spec_of(tmp_path))
    assert sold == 7
    sell(second, 1)
    third, sold = begin(spec_of(tmp_path))
    assert sold == 8
    assert third.storage is not None
    end_epoch(third.storage, third.origin)
    assert begin(spec_of(tmp_path))[1] == 0


@pytest.mark.slow
def test_states_are_kept_until_somebody_says_another_time(tmp_path: Path) -> None:
    settings = Settings(3, 3, None, NO_LIMIT, {}, {}, False)
    spec = spec_of(tmp_path)
    assert spec.storage is not None
    for keep, kept in (60.0, 60.0), (None, 60.0), (None, 60.0), (0.0, 0.0), (None, 0.0):
        said = replace(spec.storage, settings=msgspec.structs.replace(settings, keep=keep), keep=keep or 0.0)
        begun = begin_epoch(replace(spec, birth=uuid.uuid4().hex), said).storage
        assert begun is not None
        assert begun.keep == kept


@contextmanager
def log_of(spec: ActorSpec) -> Iterator[LogDirectory]:
    """The log of an object, on three memories of this machine; it needs no Ray."""
    folder = LogDirectory(f"rayrdma-{secrets.token_hex(8)}")
    folder.create(spec.shape, spec.processes, owner_pid=os.getpid())
    try:
        memories = MemorySet(0, (0, 1, 2))
        whole = MachineShare("here", 0, memories.memories, (0, spec.processes), "")
        folder.add_memory_set((whole,), whole)
        folder.segments.activate(memories)
        yield folder
    finally:
        folder.remove()


def leading(spec: ActorSpec, slots: Sequence[int]) -> Journaler:
    """What stores the log of a replica that was told of these slots, and leads now. Its thread does not run."""
    assert spec.storage is not None
    last = slots[-1]
    log = Journaler(
        replace(spec.storage, flush_seconds=1_000), None, lambda: (last, b""), lambda: False, lambda: None, ""
    )
    leader = SimpleNamespace(tail=last, prepared=SimpleNamespace(done=True))
    clock, sessions = SimpleNamespace(elapsed=time.monotonic_ns), SimpleNamespace(machine=None, size=0)
    state = SimpleNamespace(clock=clock, sessions=sessions, now=lambda: 0)
    log.attach(SimpleNamespace(leader=leader, is_opening=False, shape=spec.shape, state=state))
    for slot in slots:
        state.on_applied(slot, batch := Batch(slot, 0, ()), ENCODE(batch))
    return log


def stored_slots(spec: ActorSpec) -> tuple[int, list[int]]:
    """The slot of the snapshot, and what the batches after it were said to be when they were decided."""
    assert spec.storage is not None
    there = run_storage_steps(open_storage_files(spec.storage.place), read_epoch(spec.storage.epoch))
    return there.slot, [read_stored_batch(batch)[0].time for batch in there.batches]


@pytest.mark.slow
def test_the_next_cluster_has_the_class_that_the_object_was_upgraded_to(tmp_path: Path) -> None:
    first, _ = begin(spec_of(tmp_path))
    sell(first, 3)
    assert first.storage is not None
    upgrade = Command(1 << 20, 2, 2, UPGRADE, pack((ENCODE(bundle_class(next_version(), {"count": True})),)))
    files, journal = open_storage_files(first.storage.place), JournalWriter(first.storage.epoch, "successor")
    run_storage_steps(files, journal.recover(0))
    run_storage_steps(files, journal.store([ENCODE(Batch(3, 0, (upgrade,)))]))
    for _ in range(2):
        second, sold = begin(spec_of(tmp_path))
        assert (sold, second.reads) == (3, {"count": True})
        assert cloudpickle.loads(second.first).count() == -3


NO_PROCESS = 1 << 30
"""Linux gives no process such a number."""


@contextmanager
def alive(spec: ActorSpec) -> Iterator[None]:
    """As a cluster in another container, which has this host's name but not its processes."""
    assert spec.storage is not None
    ended, files = threading.Event(), open_storage_files(spec.storage.place)
    name = f"{spec.storage.epoch:08}/alive-leader"

    def show(count: int) -> None:
        files.execute(Put(name, ENCODE(SignOfLife(socket.gethostname(), NO_PROCESS, time.time() + count))))

    def go_on() -> None:
        for count in range(1, 1_000):
            if ended.wait(0.1):
                return
            show(count)

    show(0)
    thread = threading.Thread(target=go_on)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


@pytest.mark.slow
def test_a_cluster_that_lives_keeps_its_objects_unless_they_are_taken_over(tmp_path: Path) -> None:
    first, _ = begin(spec_of(tmp_path))
    again = spec_of(tmp_path)
    with alive(first):
        with pytest.raises(EnvironmentProblem, match=r"'shop' is running on .*, in a Ray cluster with the same"):
            begin(again)
        begin(replace(again, storage=replace(again.storage, take_over=True)))
    with pytest.raises(Moved):
        write_first_heartbeat(first)


def forget_files(place: Path) -> None:
    next(place.rglob("*.snapshot")).unlink()


def use_newer_version(place: Path) -> None:
    file = next(place.rglob("*.snapshot"))
    file.write_bytes(b"rayrdma2" + bytes(16) + file.read_bytes()[24:])


@pytest.mark.parametrize(
    ("damage", "told"),
    [
        (forget_files, "all snapshots of epoch 1 are missing; restore a backup with"),
        (use_newer_version, "written by a newer version of rayrdma"),
    ],
)
def test_what_can_not_be_read_is_neither_lost_nor_begun_anew(
    tmp_path: Path, damage: Callable[[Path], None], told: str
) -> None:
    sell(begin(spec_of(tmp_path))[0], 3)
    damage(tmp_path)
    there = {*tmp_path.rglob("*")}
    for _ in range(2):
        with pytest.raises(EnvironmentProblem, match=told):
            begin(spec_of(tmp_path))
    assert {*tmp_path.rglob("*")} == there


@pytest.mark.slow
def test_a_class_that_is_gone_and_another_class_are_named(tmp_path: Path) -> None:
    spec = spec_of(tmp_path)
    assert spec.storage is not None
    begin_epoch(replace(spec, first=b"\x80\x05cmodule_that_is_gone\nShop\n.", birth="before"), spec.storage)
    with pytest.raises(EnvironmentProblem, match=r"cannot be opened here: ModuleNotFoundError: .*module_that_is_gone"):
        begin(spec)
    with pytest.raises(UsageError, match=r"'shop' is stored in .* as a Shop, not a Cart"):
        begin(replace(spec, kind="Cart"))


def as_another_python(spec: ActorSpec) -> None:
    """Have another version of Python have stored the object, which has pickled code that does not run here."""
    assert spec.storage is not None
    files, name = open_storage_files(spec.storage.place), snapshot_name(spec.storage.epoch, 0)
    (state,) = files.execute(Get(name))
    files.execute(Put(name, ENCODE(msgspec.structs.replace(read_snapshot(state), python="3.0", python_release=""))))


@pytest.mark.slow
def test_another_python_takes_classes_from_their_modules(tmp_path: Path) -> None:
    spec = replace(spec_of(tmp_path, decorated_shop.Shop._kind), kind=decorated_shop.Shop.label)
    for sold in (3, 6):
        begun, _ = begin(replace(spec, birth=str(sold)))
        sell(begun, 3)
        as_another_python(begun)
    begun, sold = begin(spec)
    assert (sold, cloudpickle.loads(begun.code.kind)().sell(1)) == (6, 1)


@pytest.mark.slow
def test_another_python_refuses_a_class_that_no_module_has(tmp_path: Path) -> None:
    spec = spec_of(tmp_path, next_version())
    as_another_python(begin_epoch(spec, spec.storage))
    there = {*tmp_path.rglob("*")}
    with pytest.raises(EnvironmentProblem, match=r"here: lambdas, .* in a script, .* stored by Python 3\.0$"):
        begin(spec_of(tmp_path))
    assert {*tmp_path.rglob("*")} == there


def test_of_two_clusters_that_begin_at_once_one_hears_of_the_other(tmp_path: Path) -> None:
    first, _ = begin(replace(spec_of(tmp_path), birth="first"))
    write_first_heartbeat(first)
    assert first.storage is not None
    assert read_last_heartbeat(open_storage_files(first.storage.place)).pid == os.getpid(), "there is no leader yet"
    run_storage_steps(open_storage_files(first.storage.place), claim_epoch("second"))
    with pytest.raises(Moved):
        write_first_heartbeat(first)


@pytest.fixture
def stored_job(on_ray: str, tmp_path: Path) -> Iterator[None]:
    """All that this process makes is stored."""
    rayrdma.init(storage_path=tmp_path, keep=0)
    yield
    rayrdma.init(storage_path="")


@pytest.fixture
def stored_world(clean_world: Any) -> Any:
    """A simulation in which the test's own job stores every named actor."""
    rayrdma.init(storage_path=clean_world.disk.path, keep=0)
    return clean_world


def lose(name: str, pid: int) -> None:
    """End all of an object but what is stored, as the end of its Ray does.

    Args:
        pid: of the process that leads.
    """
    info = find_running_actor(name)
    stop_helper_actors(name)
    ray.kill(info.gateways.manager)
    info.log_directory().remove()
    wait_for(lambda: is_process_dead(pid), "who led to end")


@pytest.mark.live
@pytest.mark.versions
def test_the_next_cluster_finds_an_object_by_its_name(
    stored_job: None, tmp_path: Path, capfd: Any, caplog: pytest.LogCaptureFixture
) -> None:
    settings = rayrdma.Dict("settings", pool=None)
    settings["rate"] = 0.1
    assert not caplog.messages
    with pytest.raises(rayrdma.UsageError, match=f"^'settings' already runs with the storage path {tmp_path}, so "):
        rayrdma.Dict("settings", storage_path=tmp_path / "other")
    shop = rayrdma.replicated(replicas=2)(Shop).options(name="shop").remote()
    assert shop.sell(3) == 3
    assert find_running_actor("settings").spec.storage.settings.keep == 0, "as init said"
    with pytest.raises(rayrdma.UsageError, match=r"^'shop' already runs with keep=0, not 60; "):
        rayrdma.replicated(replicas=2, keep=60)(Shop).options(name="shop", get_if_exists=True).remote()
    assert shop.status().storage == actor_path_of(tmp_path, "shop")
    assert main(["status", "shop"]) == 0
    assert f"{actor_path_of(tmp_path, 'shop')}, 0 calls not yet stored" in " ".join(capfd.readouterr().out.split())
    for name in ("settings", "shop"):
        lose(name, find_running_actor(name).status().leader.pid)
    with pytest.raises(ValueError, match=r"no replicated actor 'shpo'; .*; similar stored names: shop$"):
        rayrdma.get_actor("shpo")
    again = rayrdma.Dict("settings")
    assert dict(again) == {"rate": 0.1}
    again.stop(delete=True)
    rayrdma.init(storage_path=tmp_path, keep=60)
    shop = rayrdma.get_actor("shop")
    assert find_running_actor("shop").spec.storage.keep == 60
    assert (shop.sell(4), len(shop.status().replicas)) == (7, 2)
    shop.stop(delete=True)
    with pytest.raises(ValueError, match="there is no replicated actor 'shop'"):
        rayrdma.get_actor("shop")


@pytest.mark.sampled
@pytest.mark.parametrize("pool_name", [None, "pool"])
def test_a_handle_goes_on_with_an_object_that_was_lost(
    stored_world: Any, pool_name: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = rayrdma.replicated(pool=pool_name)(Shop).options(name="shop").remote()
    idle, remote, stops = (rayrdma.get_actor("shop") for _ in range(3))
    assert (shop.sell(1), idle.sell(1), ray.get(remote.sell.remote(1))) == (1, 2, 3)
    status = wait_for(lambda: (status := shop.status()).whole and status, "all replicas")
    lose(status.pool or "shop", status.leader.pid)
    wait_for(lambda: all(is_process_dead(replica.pid) for replica in status.replicas.values()), "all of them to end")
    monkeypatch.setattr("rayrdma.framework.caller.call_router.PROBE_AFTER_IDLE_S", 3_600)
    with pytest.raises(ray.exceptions.ActorDiedError, match=r"^'shop' was lost during this call and has been restored"):
        shop.sell(100)
    monkeypatch.setattr("rayrdma.framework.caller.call_router.PROBE_AFTER_IDLE_S", 0)
    assert (shop.sell(1), idle.sell(1), ray.get(remote.sell.remote(1))) == (4, 5, 6)
    stops.stop(delete=True)
    another = rayrdma.replicated(pool=pool_name)(Shop).options(name="shop").remote()
    with pytest.raises(ray.exceptions.ActorDiedError, match="was stopped"):
        shop.sell(1)
    assert another.sell(1) == 1
    another.stop(delete=True)


def test_what_another_cluster_took_is_found_again_when_that_has_ended(stored_world: Any) -> None:
    parts = rayrdma.Counter("parts")
    assert parts.add() == 1
    pool = parts._actor.status().pool
    spec = find_running_actor(pool).fetch_full_spec()
    assert spec.storage is not None
    begin_epoch(replace(spec, birth="another"), replace(spec.storage, take_over=True))
    with pytest.raises(Moved, match="another cluster owns this actor now; get a new handle"):
        parts.add()
    wait_for(lambda: pool not in running_actor_names(), "the cluster to give way")
    with pytest.raises(Moved):  # a handle does not take it back
        parts.add()
    parts = rayrdma.Counter("parts")
    assert parts.add() == 2
    parts.stop(delete=True)


def test_that_objects_end_is_said_once(clean_world: Any, caplog: pytest.LogCaptureFixture) -> None:
    for name, storage_path in ("knows it", ""), ("first", None):
        rayrdma.Counter(name, storage_path=storage_path).stop(delete=True)
    warn_not_stored("second")
    (said,) = caplog.messages
    assert said.startswith("'first' is not stored, and will be lost when this Ray cluster stops; ")


def test_the_next_cluster_has_what_a_group_agreed_on(stored_world: Any) -> None:
    lamp = rayrdma.Region("lamp", registers=1, permission=rayrdma.everyone(1))
    trainers = partial(rayrdma.Group, "trainers", processes=1, regions=[lamp], store_registers=True)

    def agree(value: str) -> tuple[str, int]:
        rayrdma.init(storage_path=stored_world.disk.path, keep=0)
        me = trainers().join(0)
        assert me.process.compare_and_swap(1, "lamp", 0, None, value) in (None, "first")
        assert me.process.read(1, "lamp", 0) == "first"
        return me.agree("best", value), os.getpid()

    agreed, pid = in_client(stored_world, agree, "first").result(60)
    lose("trainers", pid)
    with pytest.raises(ValueError, match=r"'trainers' is stored but not running; .* create the group of 1 processes"):
        rayrdma.get_actor("trainers")
    assert (agreed, in_client(stored_world, agree, "second").result(60)[0]) == ("first", "first")
    trainers().stop(delete=True)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """With room for a megabyte."""
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "small", tmp_path], capture_output=True).returncode:
        pytest.skip("needs root, to mount a small disk")
    yield tmp_path
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


@pytest.mark.slow
@pytest.mark.live
def test_calls_wait_while_the_disk_is_full(on_ray: str, small_disk: Path) -> None:
    shop = rayrdma.replicated(storage_path=small_disk)(Shop).options(name="shop").remote()
    assert shop.sell(1) == 1
    others = small_disk / "others"
    with others.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(1 << 12))

    def is_reported_full() -> bool:
        with contextlib.suppress(GetTimeoutError):  # a busy node causes one too, so the caller repeats this
            while True:  # the last page of the stream has some room
                shop.sell.options(timeout=0.5)(1)
        return "No space left on device" in str(shop.status())

    wait_for(is_reported_full, "the status to say why nobody is answered")
    others.unlink()
    sold = shop.sell(1)
    lose("shop", find_running_actor("shop").status().leader.pid)
    shop = rayrdma.replicated(storage_path=small_disk)(Shop).options(name="shop", get_if_exists=True).remote()
    assert shop.sell(1) == sold + 1
    shop.stop(delete=True)


@pytest.mark.slow
@pytest.mark.live
def test_nothing_is_lost_when_all_of_ray_stands_still_or_is_killed() -> None:
    kills = StorageKills(counters=20)
    for number in (2, 3):
        kills.run("shm", number, random.Random(number))
    kills.summary()
    assert kills.answers


def test_a_failover_during_the_first_slot_keeps_the_first_snapshot(tmp_path: Path) -> None:
    first, _ = begin(spec_of(tmp_path))
    log = leading(first, [0])
    log._batches.clear()
    log._replica.leader.tail = 1
    log._store_and_release()
    assert (log.last_error, begin(first)[1]) == ("", 0)
