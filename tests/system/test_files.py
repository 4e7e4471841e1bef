"""A reader sees the old file or the new one, and no draft remains."""

import pytest

from rayrdma.system.files import replacing


def test_an_interrupted_write_keeps_the_old_file(tmp_path):
    (path := tmp_path / "file").write_text("old")

    def write():
        with replacing(path) as draft:
            draft.write_text("ne")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        write()
    assert [each.read_text() for each in tmp_path.iterdir()] == ["old"]


def test_concurrent_writers_have_their_own_drafts(tmp_path):
    path = tmp_path / "file"
    with replacing(path, writer="a") as first:
        first.write_text("first")
        with replacing(path, writer="b") as second:
            second.write_text("second")
        assert path.read_text() == "second"
    assert [each.read_text() for each in tmp_path.iterdir()] == ["first"]
