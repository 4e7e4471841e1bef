"""Removing an actor's shared-memory directory leaves nothing behind."""

import os

from rayrdma.framework.node import log_directory


def test_a_file_that_a_replica_adds_during_the_removal_is_removed_too(tmp_path, monkeypatch):
    def add_file_first(*args, **kwargs):
        monkeypatch.setattr(os, "rmdir", rmdir)
        (directory.path / "clock").touch()
        rmdir(*args, **kwargs)

    monkeypatch.setattr(log_directory, "SHARED_MEMORY", tmp_path)
    directory, rmdir = log_directory.LogDirectory("rayrdma-test"), os.rmdir
    directory.path.mkdir(mode=0o700)
    monkeypatch.setattr(os, "rmdir", add_file_first)
    directory.remove()
    assert not directory.path.exists()
