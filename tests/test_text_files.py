"""Text is read as it was written, whichever program saved it, or the line that is none is named."""

from __future__ import annotations

from pathlib import Path

import pytest

from rayrdma import Experiment
from rayrdma.model.errors import UsageError
from rayrdma.text_files import read_text


@pytest.mark.parametrize(
    "content",
    [
        "Zürich\nb\n".encode(),
        "Zürich\r\nb\r\n".encode("utf-8-sig"),
        "Zürich\rb\r".encode("utf-16"),
        "\ufeffZürich\n\ufeffb\n".encode("utf-16-be"),
        "Zürich\nb\n".encode("utf-32"),
        "Zürich\nb\n".encode("utf-16-le"),
        "\ufeffZürich\n\ufeffb\n".encode(),
    ],
)
def test_text_is_read_as_it_was_meant(content: bytes, tmp_path: Path) -> None:
    (tmp_path / "in.txt").write_bytes(content)
    assert read_text(tmp_path / "in.txt", "") == "Zürich\nb\n"


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("a\nZürich,1\nc".encode("latin-1"), r"line 2 of .*in.txt is not valid UTF-8; save it as UTF-8"),
        (b"\xff\xfe\x00", r"line 1 of .*in.txt is not valid UTF-16"),
        (b"\xef\xbb\xbfa\n\xfc", "line 2 of .*in.txt is not valid UTF-8"),
        (b"a\r\nb\r\n" + "c\r\n".encode("utf-16-le"), "in.txt is binary, or mixes UTF-16 with another encoding"),
    ],
)
def test_what_is_no_text_is_named(content: bytes, said: str, tmp_path: Path) -> None:
    (tmp_path / "in.txt").write_bytes(content)
    with pytest.raises(UsageError, match=said):
        read_text(tmp_path / "in.txt", "")


@pytest.mark.parametrize(
    ("value", "said"),
    [
        (2**64, "18446744073709551616 has more than 64 bits"),
        (-(2**63) - 1, "more than 64 bits"),
        ("Z\udcfcrich", "is not valid UTF-8"),
        (float("nan"), "nan is not a finite number"),
        (None, "an input must be a string, bytes or a number, not None"),
    ],
)
def test_an_input_that_nobody_can_hold_is_refused(value: object, said: str) -> None:
    with pytest.raises(UsageError, match=said):
        Experiment("paxos", inputs=["a", value, "c"]).run()


@pytest.mark.parametrize("value", [2**64 - 1, -(2**63), 1e300, "Zürich"])
def test_an_input_that_just_fits_is_decided(value: object) -> None:
    assert set(Experiment("disk-paxos", inputs=[value] * 3).run().decisions.values()) == {value}
