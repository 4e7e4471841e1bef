"""Every command for actors and their storage works with every feature."""

import json
from contextlib import suppress
from datetime import datetime

import pytest
import ray

import rayrdma
from rayrdma.cli import COMMANDS
from rayrdma.framework.api.cluster_status import collect_statuses
from rayrdma.framework.caller.refs.actor_ref import find_running_actor
from rayrdma.framework.directory.namespaces import running_actor_names
from rayrdma.framework.persistence.pool_replay import POOL_NAME_PREFIX
from rayrdma.system.ray_support.nodes import NAMESPACE
from tests.cli.actors.workshop import BLOB, Shelf, Worker, Workshop, edition
from tests.cli.command import Command
from tests.leftovers import actors, wait_for, wait_until_gone

COVERED = {
    *("status", "calls", "cancel", "forget", "show", "stop", "resume"),
    *("ls", "backup", "restore", "accept-replay", "drop-coroutines"),
}
SERVERS = {"ui"}
"""These do not end by themselves, and have their own tests."""
WITHOUT_ACTORS = {
    *("run", "replay", "play", "explore", "mutants", "impossibility", "linearizable"),
    *("table", "topology", "scale", "tradeoff", "sweep", "bench", "doctor"),
}
NAMES = {"workshop", "shelf", "counter", "dict", "queue", "lock", "semaphore", "election", "barrier", "agreement"}
WORK = [BLOB, "blocking", "awaited", 42, "worked"]


def test_every_command_is_covered_or_touches_no_users_actor():
    assert {command.__name__.replace("_", "-") for command in COMMANDS} == COVERED | SERVERS | WITHOUT_ACTORS


def test_status_lists_only_replicated_actors_whatever_their_names(world):
    name = "family/child-1-2"
    rayrdma.replicated(Workshop).options(name=name).remote().hire()
    Worker.options(name="plain", namespace=NAMESPACE, lifetime="detached").remote()
    assert [status.name for status in collect_statuses(None)] == [name]
    with pytest.raises(rayrdma.UsageError, match=f"Existing actors: '?{name}'?$"):
        collect_statuses("plain")


def create_actors(storage, lines):
    stored = {"storage_path": storage}
    pooled = {"pool": "small", **stored}
    counter = rayrdma.Counter("counter", **pooled)
    rayrdma.Dict("dict", **pooled)["blob"] = BLOB
    rayrdma.Queue(name="queue", **pooled).put("job")
    rayrdma.Semaphore(2, name="semaphore", **pooled)
    rayrdma.Barrier(2, name="barrier", **pooled)
    for primitive in rayrdma.Lock, rayrdma.Election, rayrdma.Agreement:
        primitive(primitive.__name__.lower(), **pooled)
    shelf = rayrdma.replicated(edition(Shelf, 1)).options(name="shelf", **pooled).remote()
    shelf.fill(counter, BLOB)
    shelf.upgrade(edition(Shelf, 2))
    workshop = rayrdma.replicated(edition(Workshop, 1)).options(name="workshop", keep=3600, **stored).remote()
    workshop.fill(counter, BLOB)
    workshop.hire()
    workshop.work(lines)
    workshop.begin_waiting()
    workshop.upgrade(edition(Workshop, 2))
    wait_for(lambda: counter.add(0) == 2, "both messages")


def end_cluster(mark):
    """End everything but the storage."""
    directories = [find_running_actor(name).log_directory() for name in running_actor_names()]
    # A manager comes first, or it would replace its replicas.
    for named in sorted(ray.util.list_named_actors(all_namespaces=True), key=lambda named: named["name"]):
        with suppress(ValueError):
            ray.kill(ray.get_actor(**named))
    wait_until_gone(lambda: actors(mark))
    for directory in directories:
        directory.remove()


@pytest.fixture
def run(on_ray, capsys, tmp_path, monkeypatch):
    """Yield a function that runs a command, which must succeed. Its attribute ``used`` has the commands so far."""

    def run(*arguments):
        finished = Command(capsys)(*arguments)
        assert finished.code == 0, finished
        run.used.add(arguments[0])
        return finished

    run.used = set()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RAYRDMA_STORAGE_PATH", str(tmp_path / "storage"))
    yield run
    end_cluster(on_ray)


@pytest.mark.live
@pytest.mark.slow
def test_every_command_works_with_every_feature(run, on_ray, tmp_path):
    create_actors(str(tmp_path / "storage"), str(tmp_path / "lines"))

    def names_in(finished):
        # Ray's own messages may precede the result.
        listed = json.loads(finished.output.splitlines()[-1])
        return {each["name"] for each in listed if not each["name"].startswith(POOL_NAME_PREFIX)}

    assert names_in(run("status", "--json", "--wait", "healthy", "--timeout", 60)) == NAMES
    assert "2 background tasks" in run("status").output
    for name in "workshop", "shelf":
        assert "2 scheduled" in run("status", name).output
    for name in NAMES:
        assert "self: " in run("show", name).output
        assert ("2 waiting" if name == "workshop" else "no call") in run("calls", name).output
    assert names_in(run("ls", "--check", "--json")) == NAMES
    run("backup", "workshop", "workshop.backup", "--at", datetime.now().isoformat())
    run("backup", "shelf", "shelf.backup")
    run("backup", f"{POOL_NAME_PREFIX}small", "pool.backup")

    end_cluster(on_ray)
    run("restore", "pool.backup", f"{POOL_NAME_PREFIX}small", "--replace")
    run("restore", "shelf.backup", "shelf", "--replace")
    run("restore", "workshop.backup", "copy")
    run("accept-replay", "workshop")
    run("accept-replay", "dict")
    run("drop-coroutines", "copy")
    run("resume")
    assert names_in(run("status", "--json", "--wait", "healthy", "--timeout", 60)) == NAMES | {"copy"}

    for name, contents in ("workshop", [*WORK, "rung"]), ("copy", WORK), ("shelf", [BLOB]):
        actor = rayrdma.get_actor(name)
        assert name == "shelf" or actor.ring() == "drawing"
        assert (actor.contents(), actor.get_edition(), actor.status().messages.timers) == (contents, 2, 2)
    assert rayrdma.Counter("counter").add(0) == 2
    assert rayrdma.Dict("dict")["blob"] == BLOB
    assert rayrdma.Queue(name="queue").get() == "job"
    assert (tmp_path / "lines").read_text() == "blocking\nawaited\n"

    task = rayrdma.list_calls("workshop")[0]
    assert "self = " in run("calls", "workshop", task.id, "--variables").output
    assert "is cancelled" in run("cancel", "workshop", task.id).output
    assert "forgot 0 calls" in run("forget", "workshop", "--older-than", 0).output
    assert "its data remain" in run("stop", "workshop").output
    run("stop", "copy", "--delete")
    assert names_in(run("ls", "--json")) == NAMES
    assert run.used == COVERED
