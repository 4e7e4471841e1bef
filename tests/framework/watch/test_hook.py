"""What the leader's hook lets a replay repeat, what it flags (rule E7), and what it refuses (rule E8)."""

import cProfile
import csv
import ctypes
import io
import os
import queue
import socket
import sqlite3
import string
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import click
import nacl.utils
import prometheus_client
import pytest

import rayrdma
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.determinism.install import installed
from rayrdma.framework.watch.hook import ProfileHook
from tests.framework.core.pool_members import LedActor
from tests.framework.watch import outside_idioms, pure_idioms

LIBC = ctypes.CDLL(None)
OPEN = {}
"""What a test has opened for an idiom."""
REFUSAL = r"^Idiom\.call was (not executed|refused), because it changes .*; \w"
"""A call is "refused" if it has also reached something unknown."""
HEAVY = "pandas", "torch", "scipy", "arrow", "networkx", "images", "schemas", "markdown", "tracing", "templates", "sql"


def new_key(n):
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    return Ed25519PrivateKey.generate().private_bytes_raw()


def address(n):
    return id(n)


def in_new_thread(n):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(int, n).result()


UNKNOWN = {
    "socket": lambda n: OPEN["socket"].send(b"a"),
    "sqlite": lambda n: OPEN["sqlite"].execute("select 1").fetchone(),
    "file": lambda n: OPEN["file"].write("a"),
    "print_to_file": lambda n: print(n, file=OPEN["file"]),
    "csv_writer": lambda n: OPEN["csv"].writerow([n]),
    "partial_print": lambda n: OPEN["print"](n),
    "mapped": lambda n: [*map(os.access, "/", [0])],
    "inside_a_metric": lambda n: prometheus_client.Summary("s", "S.", registry=None).time()(address)(n),
    "descriptor": lambda n: os.write(OPEN["file"].fileno(), b"a"),
    "file_status": lambda n: os.path.exists("/"),
    "older_thread": lambda n: OPEN["pool"].submit(int, n).result(),
    "queue": lambda n: OPEN["queue"].put(n),
    "queue_that_remains": lambda n: _cached_queues.append(queue.Queue()),
    "new_thread": in_new_thread,
    "ctypes": lambda n: LIBC.rand(),
    "rust": new_key,
    "cffi": lambda n: nacl.utils.randombytes_deterministic(n, bytes(32)),
    "address": lambda n: id(object()),
    "thread_id": lambda n: threading.get_ident(),
    "host_name": lambda n: socket.gethostname(),
    "set_order": lambda n: {object(), n}.pop() == n,
    "all_variables": lambda n: len(dict(os.environ)),
}


def actor_for(function, **attributes):
    """Return the leader of an actor whose method stores what a function returns, unless its argument is 0."""
    _cache_of_idioms[:] = [function]
    kind = type("Idiom", (Stored,), {"__module__": __name__, **attributes})
    globals()["Idiom"] = kind
    return LedActor(kind, host=Host(new_watch=ProfileHook))


_cache_of_idioms, _cached_queues = [], []


class Stored:
    def __init__(self):
        self.calls, self.value = 0, None

    def call(self, n):
        self.calls += 1
        self.value = n and _cache_of_idioms[0](n)


@pytest.fixture(autouse=True)
def _patched():
    with installed():
        yield


@pytest.fixture
def opened(tmp_path):
    near, far = socket.socketpair()
    with near, far, (tmp_path / "file").open("w") as file, ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        database = sqlite3.connect(tmp_path / "rows.db")
        writers = {"csv": csv.writer(file), "print": partial(print, file=file)}
        yield writers | {"socket": near, "file": file, "pool": pool, "sqlite": database, "queue": queue.Queue()}
        database.close()


def has_state(leader):
    return bool(leader.log[-1].outcomes[-1].new_state)


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.slow] * name.startswith(HEAVY)) for name in pure_idioms.IDIOMS]
)
def test_a_pure_idiom_is_replayed(name):
    if name.startswith("torch"):
        pytest.importorskip("torch")
    leader = actor_for(pure_idioms.IDIOMS[name])
    for n in 1, 2, 3:
        leader.ask("call", n)
    follower = leader.follower()
    assert (leader.sessions.flagged, leader.sessions.findings, follower.verifier.differences) == ({}, {}, {})
    assert follower.machine.digest() == leader.machine.digest()


@pytest.mark.parametrize("name", UNKNOWN)
def test_only_the_call_that_reaches_something_unknown_logs_its_state(name, opened, monkeypatch):
    monkeypatch.setattr(
        sys.modules[__name__], "OPEN", {key: opened[key] for key in opened if key in UNKNOWN[name].__code__.co_consts}
    )
    leader, states = actor_for(UNKNOWN[name]), []
    for n in 0, 0, 1, 0, 1, 1, 1, 0:
        leader.ask("call", n)
        states.append(has_state(leader))
    assert states == [False, False, True, False, True, True, True, False]
    assert leader.follower().machine.value.value == leader.machine.value.value


def rarely_sends(n):
    if n > 1:
        OPEN["socket"].send(b"a")
    if n > 2:
        LIBC.rand()
    return n


def test_naming_a_client_in_a_branch_that_is_not_taken_flags_nothing(opened, monkeypatch):
    monkeypatch.setitem(OPEN, "socket", opened["socket"])
    leader, states = actor_for(rarely_sends), []
    for n in 1, 2, 1:
        leader.ask("call", n)
        states.append(has_state(leader))
    assert states == [False, True, False]
    assert sys.gettrace() is None


@pytest.mark.parametrize("name", outside_idioms.IDIOMS)
def test_a_change_outside_the_instance_is_refused_and_undone(name):
    leader = actor_for(outside_idioms.IDIOMS[name])
    for _ in range(2):
        with pytest.raises(rayrdma.UsageError, match=REFUSAL):
            leader.ask("call", 1)
    assert (leader.machine.value.calls, outside_idioms.total, outside_idioms._sessions) == (0, 0, {})


def test_a_class_can_vouch_for_a_package():
    leader = actor_for(UNKNOWN["cffi"], pure_packages=["nacl", "cffi"])
    leader.ask("call", 1)
    assert not has_state(leader)


def test_the_first_flagged_call_names_what_it_has_reached():
    leader = actor_for(new_key)
    leader.ask("call", 1)
    assert "cryptography" in leader.sessions.flagged["Idiom.call"]


def test_a_profiler_continues_after_a_method():
    leader = actor_for(UNKNOWN["address"])
    with cProfile.Profile() as profiler:
        leader.ask("call", 1)
        io.text_encoding("utf-8")
    assert has_state(leader)
    assert any("text_encoding" in str(entry.code) for entry in profiler.getstats())


def test_a_replay_notices_another_value_of_a_variable_which_the_log_lacks(monkeypatch):
    monkeypatch.setenv("RAYRDMA_TEST_KEY", "top-secret")
    leader = actor_for(lambda n: len(os.environ["RAYRDMA_TEST_KEY"]) > 99)
    for _ in range(2):
        leader.ask("call", 1)
    monkeypatch.setenv("RAYRDMA_TEST_KEY", "rotated")
    assert not leader.follower().has_diverged, "the digests show that the value has not mattered"
    leader.sessions._digest_after = lambda *_: 0
    leader.ask("call", 1)
    assert "top-secret" not in repr(leader.log)
    monkeypatch.setenv("RAYRDMA_TEST_KEY", "other")
    assert "environment variable RAYRDMA_TEST_KEY" in str(leader.follower().verifier.differences)


LIBRARY_LOOKUPS = {
    "standard": partial(os.path.expandvars, "$XDG_CONFIG_HOME"),
    "installed": partial(click.get_app_dir, "shop"),
    "given the variables": lambda: string.Template("$XDG_CONFIG_HOME").substitute(os.environ),
}


@pytest.mark.parametrize("how", LIBRARY_LOOKUPS)
def test_a_replay_notices_another_value_of_a_variable_that_a_library_reads(monkeypatch, how):
    monkeypatch.setenv("XDG_CONFIG_HOME", "/first")
    look_up = LIBRARY_LOOKUPS[how]
    leader = actor_for(lambda n: len(look_up()) > 99)
    leader.ask("call", 1)
    leader.ask("call", 1)
    leader.sessions._digest_after = lambda *_: 0
    leader.ask("call", 1)
    monkeypatch.setenv("XDG_CONFIG_HOME", "/other")
    assert "environment variable XDG_CONFIG_HOME" in leader.follower().verifier.differences[""].text
