"""The worker that repeats runs is kept only while a new one would load the same files."""

import importlib
import os
import sys
from functools import partial

import pytest

from rayrdma import Experiment, Protocol, ProtocolError
from rayrdma.clusters import isolation
from rayrdma.laboratory.results import repetition

HELPER = """
from pathlib import Path

ORDER = Path(__file__).with_name("order.txt").read_text()

def pick():
    names = {f"v{id}" for id in range(15)}
    return ",".join(names if ORDER == "any" else sorted(names))
"""
SORTED = ",".join(sorted(f"v{id}" for id in range(15)))


class Project:
    """A folder with a helper module and its data file, and a protocol that imports the helper."""

    def __init__(self, folder, monkeypatch):
        class Picking(Protocol):
            name = "picking"
            needs_memories = elects = False
            problem = ()

            async def propose(self, value):
                self.process.decide(importlib.import_module("kept_helper").pick())

        self.protocol, self._monkeypatch = Picking, monkeypatch
        self.enter(folder)

    def enter(self, folder):
        folder.mkdir()
        self.folder = folder
        self._monkeypatch.syspath_prepend(folder)
        self.write("order.txt", "sorted")
        self.write("kept_helper.py", HELPER)

    def write(self, name, text):
        (self.folder / name).write_text(text)

    def reload(self):
        sys.modules.pop("kept_helper", None)
        importlib.import_module("kept_helper")

    def run(self):
        return Experiment(self.protocol).run().verdict


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setattr(isolation, "IDLE_TIMEOUT_S", 60)
    monkeypatch.setattr(repetition, "HASH_SEEDS", range(2))  # enough for a set of 15 strings
    project = Project(tmp_path / "first", monkeypatch)
    project.reload()
    yield project
    del sys.modules["kept_helper"]
    isolation.end_idle_workers()


def kept_worker():
    return isolation.call_isolated(os.getpid, hash_seed=repetition._other_hash_seed(), group=repetition._worker_group())


def assert_refused(project, monkeypatch):
    """The new helper happens to give the old result in this process, so only a worker that loads it can object."""
    project.reload()
    monkeypatch.setattr("kept_helper.pick", lambda: SORTED)
    with pytest.raises(ProtocolError, match="depends on the order of a set or on hash"):
        project.run()


def test_the_worker_is_reused_until_a_module_is_edited(project, monkeypatch):
    assert project.run() == "decided"
    worker = kept_worker()
    assert (project.run(), kept_worker()) == ("decided", worker)
    project.write("kept_helper.py", HELPER.replace("sorted(names)", "names"))
    assert_refused(project, monkeypatch)


@pytest.mark.slow
def test_a_data_file_that_is_read_at_import_counts_too(project, monkeypatch):
    assert project.run() == "decided"
    project.write("order.txt", "any")
    assert_refused(project, monkeypatch)


@pytest.mark.slow
def test_a_module_of_the_same_name_in_another_folder_counts_too(project, monkeypatch, tmp_path):
    assert project.run() == "decided"
    project.enter(tmp_path / "second")
    project.write("order.txt", "any")
    assert_refused(project, monkeypatch)


@pytest.mark.slow
def test_the_worker_of_another_call_confirms_nothing(project, monkeypatch):
    isolation.call_isolated(partial(exec, "import kept_helper"), hash_seed=repetition._other_hash_seed())
    project.write("order.txt", "any")
    assert_refused(project, monkeypatch)


@pytest.mark.slow
def test_a_protocol_that_workers_ran_differently_is_checked_again_after_an_edit(project, monkeypatch):
    project.write("kept_helper.py", "def pick(): return 'edited, but not reloaded'")
    assert project.run() == "decided"
    project.write("kept_helper.py", HELPER.replace("sorted(names)", "names"))
    assert_refused(project, monkeypatch)
