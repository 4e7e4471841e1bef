"""A command that reaches outside its process is detected."""

import importlib
import linecache
import logging
import os
import socket
import sqlite3
import subprocess
import sys
import tempfile
import traceback
import zoneinfo
from contextlib import closing

import pytest

from rayrdma.framework.core.consensus.interface import READ_MOMENT
from tests.framework.determinism.machines import machine_of, moment, run


def effect_of(body, at=None):
    machine = machine_of()
    run(lambda: body() and None, at or moment(), machine)
    return machine.execution.effect


@pytest.mark.parametrize(
    ("act", "effect"),
    [
        (lambda path: (path / "old").read_text(), "opens a file"),
        (lambda path: (path / "new").write_text("") or os.listdir(path), "opens a file"),
        (lambda path: tempfile.TemporaryFile(dir=path).close(), "opens a file"),
        (lambda path: sqlite3.connect(path / "db").close(), "opens a file"),
        (lambda path: (path / "old").unlink(), "changes a file"),
        (lambda path: (path / "new").mkdir(), "changes a file"),
        (lambda path: [*path.iterdir()], "lists a directory"),
        (lambda path: subprocess.run(["true"], capture_output=True, check=True), "starts a process"),
        (lambda path: os.system("true"), "starts a process"),
        (lambda path: sqlite3.connect(":memory:").close(), ""),
        (lambda path: open(os.devnull, "w").close(), ""),
    ],
)
def test_the_first_effect_is_recorded(tmp_path, act, effect):
    (tmp_path / "old").touch()
    assert effect_of(lambda: act(tmp_path)) == effect


def test_sockets_are_effects():
    with socket.socket(type=socket.SOCK_DGRAM) as server, socket.socket(type=socket.SOCK_DGRAM) as client:
        server.bind(("127.0.0.1", 0))
        assert effect_of(lambda: client.sendto(b"x", server.getsockname())) == "sends on a socket"
        assert effect_of(lambda: client.connect(server.getsockname())) == "opens a connection"


def test_a_read_has_no_effects(tmp_path):
    assert not effect_of(lambda: os.listdir(tmp_path), READ_MOMENT)


def test_an_import_is_no_effect(tmp_path, monkeypatch):
    (tmp_path / "reads_itself.py").write_text("open(__file__).close()")
    monkeypatch.syspath_prepend(tmp_path)
    assert not effect_of(lambda: importlib.import_module("reads_itself"))
    del sys.modules["reads_itself"]


@pytest.mark.parametrize("library", ["zoneinfo", "dateutil.tz", "pytz"])
def test_a_time_zone_is_no_effect(library):
    module = pytest.importorskip(library)
    if library == "zoneinfo" and not zoneinfo.available_timezones():
        pytest.skip("no time zone database")
    load = {"zoneinfo": "ZoneInfo", "dateutil.tz": "gettz", "pytz": "timezone"}[library]
    assert not effect_of(lambda: getattr(module, load)("Pacific/Chatham"))


def test_a_traceback_and_a_log_file_are_no_effects(tmp_path):
    linecache.clearcache()
    assert not effect_of(traceback.format_stack)
    with closing(logging.FileHandler(tmp_path / "log", delay=True)) as handler:
        (logger := logging.Logger("user")).addHandler(handler)
        assert not effect_of(lambda: logger.error("written"))
    assert (tmp_path / "log").read_text() == "written\n"
