"""A restore never differs silently. Every test runs against a stand-alone actor and a pooled one, without Ray."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from uuid import uuid4

import pytest
import ray

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.caller.sessions.blocking import LogClient, result
from rayrdma.framework.code.bundle import NO_CODE, bundle_class
from rayrdma.framework.code.importer import USER_PROCESS_MODULES, BundleImporter
from rayrdma.framework.common import background_failures
from rayrdma.framework.common.subprocess_call import begin_step, call_in_subprocess
from rayrdma.framework.core.consensus.entries import Command, Open
from rayrdma.framework.core.consensus.interface import TRANSACTION, Moment
from rayrdma.framework.core.consensus.serving import ReadCall
from rayrdma.framework.core.executor import stand_alone
from rayrdma.framework.core.pools.member_record import MemberRecord, PooledClass, pooled_class_key
from rayrdma.framework.core.pools.pool_machine import CREATE_MEMBER, EMPTY_POOL_SNAPSHOT
from rayrdma.framework.core.serde import pickling
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.instance import pack_state
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.persistence.backups import list_stored_actors
from rayrdma.framework.persistence.ownership import begin_epoch
from rayrdma.framework.persistence.pool_replay import DEFAULT_SETTINGS, POOL_NAME_PREFIX, read_stored_state
from rayrdma.framework.replica import checkpoints
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.spec.actor_spec import ActorSpec, Storage
from rayrdma.framework.spec.limits import NO_LIMIT, POOL_SHAPE, shape_for
from rayrdma.framework.spec.settings import POOL_KIND
from rayrdma.framework.storage import files as storage_files
from rayrdma.framework.storage.paths import actor_path_of
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from tests.framework.persistence.test_storing import log_of
from tests.framework.volatile import LIBRARY, Declined, Volatile
from tests.leftovers import wait_for

METHODS = dict.fromkeys((name for name in vars(Volatile) if not name.startswith("_")), False) | {"count": True}
IDS = {"ledger": "0" * 16, "neighbour": "1" * 16}


class ImportedModules(BundleImporter):
    """Lets a pool run in this process without replacing the modules of the tests."""

    def use(self, code, alone=True):
        pass


class Cluster:
    """The actor ``ledger`` in one cluster after another. In a pool, it has a neighbour."""

    ttl = 0.0

    def __init__(self, path, pooled):
        self.path, self.pooled = str(path), pooled
        self.name = POOL_NAME_PREFIX + "test" if pooled else "ledger"
        self.place = actor_path_of(path, self.name)
        self.code = bundle_class(Volatile, METHODS, Volatile())

    @contextmanager
    def run(self):
        """Restore the actor, and afterwards end its replica without warning."""
        storage = Storage(self.name, self.place, DEFAULT_SETTINGS, take_over=True)
        spec = ActorSpec("Volatile", METHODS, pickling.dumps(Volatile()), 1, 3, shape_for(NO_LIMIT), ("here",))
        spec = replace(spec, code=self.code, present=self.code, storage=storage)
        if self.pooled:
            spec = replace(
                spec, kind=POOL_KIND, first=EMPTY_POOL_SNAPSHOT, shape=POOL_SHAPE, code=NO_CODE, present=NO_CODE
            )
        self.spec = spec = begin_epoch(spec, storage)
        with log_of(spec) as folder:
            modules = ImportedModules() if self.pooled else USER_PROCESS_MODULES
            self.replica = LocalReplica(folder, spec, partial(folder.membership.claim_id, process=0), modules=modules)
            try:
                self._client, self._numbers = LogClient(LocalDialer(folder)), count(1)
                self._session = self._client.ask(Open(uuid4().hex)).session
                if self.pooled:
                    self._make_members()
                yield self
            finally:
                self.replica.leave()

    def _make_members(self):
        pooled = ENCODE(PooledClass(ENCODE(self.code), self.code.version, METHODS))
        for name, origin in IDS.items():
            record = MemberRecord(
                name,
                origin,
                "Volatile",
                "",
                False,
                1 << 20,
                self.ttl,
                pooled_class_key(pooled),
                True,
                pack_state(Volatile()),
            )
            self.ask(CREATE_MEMBER, ENCODE(record), pooled)

    def ask(self, method, *args):
        number = next(self._numbers)
        return result(self._client.ask(Command(self._session, number, number, method, pack(args))))

    def call(self, method, *args, of="ledger"):
        return self.ask(f"{method}@{IDS[of]}" if self.pooled else method, *args)

    def rows(self):
        with self.run():
            return self.call("rows_now")

    def command(self, *words):
        return main([*words, "--storage-path", self.path])

    def troubles(self):
        return {each.name: each.trouble for each in list_stored_actors(self.path, check=True) if each.trouble}


@pytest.fixture(params=["stand-alone", "pooled"])
def cluster(request, tmp_path, monkeypatch):
    monkeypatch.setattr(checkpoints, "IDLE_AFTER_S", 3_600)
    monkeypatch.setattr(
        "rayrdma.framework.core.executor.budget.TIME_DIVISOR", 0
    )  # a busy machine must not skip digests
    monkeypatch.setattr("rayrdma.framework.persistence.records.OWNER_HEARTBEAT_TIMEOUT_S", 0)
    monkeypatch.setenv(LIBRARY, "1")
    return Cluster(tmp_path / "storage", request.param == "pooled")


pooled_only = pytest.mark.parametrize("cluster", ["pooled"], indirect=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("library", "difference", "accepted"),
    [
        ("gone", "raises AttributeError: the library has no such function, but it returned None originally", []),
        ("2", "produces a different state than it did originally", [6, 8]),
    ],
)
def test_a_replay_that_differs_is_refused_until_accepted(cluster, monkeypatch, caplog, library, difference, accepted):
    with cluster.run():
        cluster.call("scale", 3)
        cluster.call("scale", 4)
    monkeypatch.setenv(LIBRARY, library)
    message = rf"replaying Volatile\.scale (of 'ledger' )?{difference}.*`rayrdma accept-replay ledger`$"
    with pytest.raises(EnvironmentProblem, match=message):
        cluster.rows()
    assert [(name, difference in why) for name, why in cluster.troubles().items()] == [("ledger", True)]
    assert main(["ls", "--check", cluster.path]) == 69
    assert cluster.command("accept-replay", "ledger") == 0
    assert [difference in line for line in caplog.messages if line.startswith("accepted for 'ledger'")] == [True]
    assert cluster.rows() == accepted


@pytest.mark.slow
def test_a_replay_cannot_be_accepted_where_the_actor_cannot_be_loaded(cluster, monkeypatch):
    with cluster.run():
        cluster.call("scale", 3)
    monkeypatch.setenv(LIBRARY, "missing")
    assert cluster.command("accept-replay", "ledger") == 69
    monkeypatch.setenv(LIBRARY, "2")
    assert "produces a different state" in cluster.troubles()["ledger"]


@pytest.mark.slow
def test_a_refused_restore_loses_nothing(cluster, monkeypatch):
    with cluster.run():
        cluster.call("scale", 3)
    monkeypatch.setenv(LIBRARY, "gone")
    for _ in range(3):  # more often than earlier epochs are retained
        with pytest.raises(EnvironmentProblem, match="accept-replay"):
            cluster.rows()
    monkeypatch.setenv(LIBRARY, "1")
    assert cluster.rows() == [3]


@pytest.mark.slow
def test_a_backup_keeps_the_outcomes(cluster, monkeypatch, tmp_path):
    with cluster.run():
        cluster.call("scale", 3)
    assert cluster.command("backup", cluster.name, file := str(tmp_path / "backup")) == 0
    monkeypatch.setenv(LIBRARY, "2")
    copy = Cluster(tmp_path, cluster.pooled)
    assert copy.command("restore", file, cluster.name) == 0
    with pytest.raises(EnvironmentProblem, match="produces a different state"):
        copy.rows()


@pytest.mark.slow
def test_results_that_vary_do_not_prevent_a_restore(cluster):
    with cluster.run():
        cluster.call("process_id")
        cluster.call("names")
        with pytest.raises(KeyError):
            cluster.call("fail_with_address")
        cluster.call("scale", 3)
    assert cluster.rows() == [3]


@pytest.mark.slow
def test_a_replayed_state_is_not_replayed_again(cluster, monkeypatch):
    with cluster.run():
        cluster.call("scale", 3)
    with cluster.run():
        pass
    monkeypatch.setenv(LIBRARY, "gone")
    assert cluster.rows() == [3]


@pytest.mark.slow
@pooled_only
def test_the_neighbours_of_an_actor_that_differs_continue(cluster, monkeypatch):
    with cluster.run():
        cluster.call("scale", 3)
        cluster.call("add", "kept", of="neighbour")
    monkeypatch.setenv(LIBRARY, "gone")
    with cluster.run():
        assert cluster.call("rows_now", of="neighbour") == ["kept"]
        with pytest.raises(EnvironmentProblem, match="'ledger' was not restored"):
            result(cluster._client.ask(ReadCall(f"count@{IDS['ledger']}", pack())))
        assert [(each.job, each.member) for each in cluster.replica.reporter.member_failures()] == [
            ("restore", "ledger")
        ]


@pytest.mark.slow
@pooled_only
def test_the_ttl_of_an_actor_that_is_withheld_does_not_run(cluster, monkeypatch):
    cluster.ttl = 3_600
    with cluster.run():
        cluster.call("scale", 3)
    monkeypatch.setenv(LIBRARY, "2")
    with cluster.run(), cluster.replica._supervisor.lock:
        pool, later = cluster.replica._supervisor.incarnation.machine, Moment(time.time_ns() + 7_200 * 10**9, 0)
        assert [record.name for record in pool.records.values() if pool.is_expired(record, later)] == ["neighbour"]


@pytest.mark.slow
@pooled_only
def test_a_downtime_does_not_count_against_a_ttl_after_a_second_restore(cluster, monkeypatch):
    cluster.ttl, wall = 3_600, time.time_ns
    with cluster.run():
        pass
    monkeypatch.setattr(time, "time_ns", lambda: wall() + 86_400 * 10**9)
    for _ in range(2):
        with cluster.run(), cluster.replica._supervisor.lock:
            incarnation = cluster.replica._supervisor.incarnation
            pool, now = incarnation.machine, incarnation.replica.state.moment()
            assert [pool.is_expired(record, now) for record in pool.records.values()] == [False, False]


@pytest.mark.slow
@pooled_only
def test_a_transaction_that_differs_refuses_the_pool(cluster, monkeypatch):
    with cluster.run():
        cluster.ask(TRANSACTION, [(name, origin, "scale", pack((3,))) for name, origin in IDS.items()])
    monkeypatch.setenv(LIBRARY, "2")
    with pytest.raises(EnvironmentProblem, match=rf"the transaction with Volatile\.scale .*replay {cluster.name}`$"):
        cluster.rows()
    assert cluster.troubles().keys() == {cluster.name, *IDS}
    assert cluster.command("accept-replay", cluster.name) == 0
    assert cluster.rows() == [6]


@pytest.mark.slow
def test_a_call_that_ends_the_replay_is_named(cluster, monkeypatch):
    with cluster.run():
        cluster.call("scale", 3)
    monkeypatch.setenv(LIBRARY, "crashes")
    with pytest.raises(EnvironmentProblem, match=r"replaying Volatile\.scale .*ends the process with exit code 7$"):
        cluster.rows()


@pytest.mark.sampled
def test_an_idle_actor_is_restored_without_a_replay(cluster, monkeypatch):
    with cluster.run():
        cluster.call("scale", 3)
        monkeypatch.setattr(checkpoints, "IDLE_AFTER_S", 0)
        wait_for(lambda: not read_stored_state(cluster.place).batches, "the snapshot")
    monkeypatch.setenv(LIBRARY, "gone")
    assert cluster.rows() == [3]


@pytest.mark.slow
def test_calls_continue_while_a_snapshot_does_not_fit_on_the_disk(cluster, monkeypatch, caplog):
    is_full, execute = True, storage_files.Folder.execute

    def without_room(files, operation):
        if is_full and getattr(operation, "name", "").endswith(".snapshot") and hasattr(operation, "data"):
            raise storage_files.StorageProblem("No space left on device")
        return execute(files, operation)

    monkeypatch.setattr(checkpoints, "RETRY_AFTER_S", 0)
    with cluster.run():
        monkeypatch.setattr(storage_files.Folder, "execute", without_room)
        monkeypatch.setattr(checkpoints, "IDLE_AFTER_S", 0)
        cluster.call("scale", 3)
        failures = wait_for(lambda: background_failures.failures(cluster.spec.origin), "the failure")
        assert failures == {checkpoints.SNAPSHOT_JOB: "No space left on device"}
        cluster.call("scale", 4)
        monkeypatch.setattr(checkpoints, "IDLE_AFTER_S", 3600)  # the retry does not wait until the actor is idle
        is_full = False
        wait_for(lambda: not read_stored_state(cluster.place).batches, "the snapshot")
        wait_for(lambda: not background_failures.failures(cluster.spec.origin), "the failure to clear")
    assert caplog.messages == ["storing a snapshot failed: No space left on device"]
    assert cluster.rows() == [3, 4]


@pytest.mark.slow
def test_an_exception_with_its_own_constructor_is_kept(cluster, monkeypatch):
    with cluster.run():
        cluster.call("decline")
        cluster.call("add", [RuntimeError(Declined("amex", "stolen"))])
        cluster.replica.checkpoint()
    kept, (wrapped,) = cluster.rows()
    assert (str(kept), kept.card, str(wrapped)) == ("visa: no money", "visa", "amex: stolen")


@pytest.mark.slow
@pytest.mark.parametrize("how", ["unpicklable", "unloadable"])
def test_a_call_that_leaves_a_state_that_cannot_be_copied_is_refused(cluster, how):
    with cluster.run():
        with pytest.raises(UsageError, match=r"Volatile\.spoil was not executed, because Volatile\.rows\[0\]"):
            cluster.call("spoil", how)
        cluster.call("scale", 3)
    assert cluster.rows() == [3]


@pytest.mark.slow
@pytest.mark.parametrize("cluster", ["stand-alone"], indirect=True)
def test_a_state_that_was_spoiled_unnoticed_has_a_way_back(cluster, monkeypatch, tmp_path):
    """Calls are only sampled for this, so one may get through."""
    savepoint = stand_alone.StandAloneExecutor.savepoint
    with cluster.run():
        cluster.call("scale", 3)
        monkeypatch.setattr(stand_alone.StandAloneExecutor, "savepoint", lambda *_: None)
        cluster.call("spoil", "unloadable")
    monkeypatch.setattr(stand_alone.StandAloneExecutor, "savepoint", savepoint)
    assert cluster.command("backup", "ledger", file := str(tmp_path / "backup")) == 0
    assert cluster.command("restore", file, "ledger", "--replace") == 0
    with cluster.run():
        with pytest.raises(UsageError, match=r"an earlier call .*Volatile\.rows\[1\]"):
            cluster.call("scale", 4)
        cluster.call("__ray_call__", lambda self: self.rows.__delitem__(1))
    assert cluster.rows() == [3]


@pytest.mark.slow
def test_a_step_that_hangs_is_named():
    def hang():
        begin_step("replaying Ledger.add", 1)
        while True:
            pass

    assert call_in_subprocess(hang) == "replaying Ledger.add does not end"


@pytest.mark.slow
@pytest.mark.parametrize("cluster", ["stand-alone"], indirect=True)
def test_ls_imports_nothing_from_the_working_directory(cluster, tmp_path):
    with cluster.run():
        pass
    (tmp_path / "cloudpickle.py").write_text("raise SystemExit('imported from the working directory')")
    program = [sys.executable, "-P", "-m", "rayrdma", "ls", cluster.path, "--check", "--json"]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[3])}
    listed = subprocess.run(program, cwd=tmp_path, env=environment, capture_output=True, check=True).stdout
    assert [(each["name"], each["trouble"]) for each in json.loads(listed)] == [("ledger", "")]


@pytest.mark.slow
@pytest.mark.live
def test_a_program_that_owns_its_ray_leaves_nothing_to_replay(authenticated, tmp_path):
    program = """if True:
        import ray, rayrdma
        from tests.framework.volatile import Volatile
        ray.init("local", include_dashboard=False, num_cpus=1)
        for name, pool in ("ledger", None), ("pooled", "test"):
            rayrdma.replicated(pool=pool)(Volatile).options(name=name).remote().add(1)
    """
    environment = os.environ | {"RAYRDMA_STORAGE_PATH": str(tmp_path), "RAY_TMPDIR": str(authenticated)}
    subprocess.run([sys.executable, "-c", program], cwd=Path(__file__).parents[3], env=environment, check=True)
    assert [
        read_stored_state(actor_path_of(tmp_path, name)).batches for name in ("ledger", POOL_NAME_PREFIX + "test")
    ] == [(), ()]


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("pool", [None, "test"])
def test_an_exception_with_its_own_constructor_arrives_through_ray(on_ray, pool):
    ledger = rayrdma.replicated(pool=pool)(Volatile).remote()
    with pytest.raises(Declined, match="visa: no money") as raised:
        ray.get(ledger.charge.remote("visa"))
    assert raised.value.card == "visa"
    ledger.stop(delete=True)
