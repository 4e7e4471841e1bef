"""Listing the stored actors runs none of their code, and a check repeats no effect."""

import socket
import sqlite3
import sys
from contextlib import closing
from functools import partial

import pytest

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.common.subprocess_call import call_in_subprocess
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.persistence import backups, isolation, pool_replay
from rayrdma.framework.persistence.isolation import as_check, isolate_if_checking
from rayrdma.framework.storage.paths import list_actor_paths
from tests.simulated import restart_cluster


class Ledger:
    def __init__(self):
        self.rows = []

    def insert(self, row):
        self.rows.append(row)


def test_a_listing_finds_the_members_of_a_pool_and_loads_no_actor(world, monkeypatch):
    path = str(world.disk.path)
    actors = {
        name: rayrdma.replicated(Ledger).options(name=name, pool=pool, storage_path=path).remote()
        for name, pool in {"alone": None, "kept": "books", "stopped": "books"}.items()
    }
    for actor in actors.values():
        actor.insert(1)
    rayrdma.stop_actor(actors["stopped"], delete=True)
    rayrdma.Dict("table", storage_path=path, pool="books")["key"] = 1
    world.lose_power()
    monkeypatch.setattr(ActorMachine, "__init__", None)
    found = [
        (each.name, each.trouble) for place in list_actor_paths(path) for each in backups._check_stored_actor(place)
    ]
    assert sorted(found) == [("alone", ""), ("kept", ""), ("rayrdma.pool.books", ""), ("table", "")]


def test_only_the_backup_of_a_member_replays_its_pool_and_does_so_as_a_check(world, monkeypatch, tmp_path):
    path, replays = str(world.disk.path), []
    for name in "first", "second":
        rayrdma.replicated(Ledger).options(name=name, pool=f"{name}-pool", storage_path=path).remote().insert(1)
    restart_cluster(world)
    monkeypatch.setattr(pool_replay, "isolate_if_checking", lambda _: replays.append("replay"))
    monkeypatch.setattr(isolation, "is_child", lambda: replays.append("check"))
    with pytest.raises(ValueError, match="absent"):
        rayrdma.get_actor("absent", storage_path=path)
    rayrdma.replicated(Ledger).options(name="new", storage_path=path).remote()
    assert replays == []
    backups.back_up(path, "second", tmp_path / "backup")
    backups.restore(path, "copy", tmp_path / "backup")
    assert replays == ["check", "replay"]


def send_from_a_check(address):
    opened = []
    isolate_if_checking(lambda: opened.append(socket.create_connection(address)))
    refused = 0
    for effect in lambda: opened[0].send(b"row"), lambda: socket.create_connection(address):
        try:
            effect()
        except OSError:
            refused += 1
    return refused


@pytest.mark.live
def test_a_check_can_use_neither_a_new_connection_nor_one_from_an_import():
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert call_in_subprocess(partial(as_check, partial(send_from_a_check, server.getsockname()))) == 2
        with server.accept()[0] as connection:
            assert connection.recv(3) == b""


def insert_from_a_check(path):
    opened = []
    isolate_if_checking(lambda: opened.append(sqlite3.connect(path, isolation_level=None)))
    with pytest.raises(sqlite3.OperationalError):
        opened[0].execute("insert into rows values (2)")
    return opened[0].execute("select * from rows").fetchall()


@pytest.mark.live
def test_a_check_can_read_but_not_change_a_database_file_from_an_import(tmp_path):
    with closing(sqlite3.connect(tmp_path / "db")) as database:
        database.executescript("create table rows (n); insert into rows values (1)")
    assert call_in_subprocess(partial(as_check, partial(insert_from_a_check, tmp_path / "db"))) == [(1,)]


def test_only_a_check_may_import_from_the_working_directory(tmp_path, monkeypatch):
    found = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(backups, "list_stored_actors", lambda *_: found.append(str(tmp_path) in sys.path) or [])
    assert [main(["ls", str(tmp_path), *options]) for options in ([], ["--check"])] == [0, 0]
    assert found == [False, True]
