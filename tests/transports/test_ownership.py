"""Files, directories and sockets of another user are refused before anything is read from them."""

from __future__ import annotations

import contextlib
import os
import pickle
from collections.abc import Callable
from pathlib import Path

import pytest

from rayrdma.framework.node.heartbeats import heartbeat_region
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.process.robust_mutex import RobustMutex
from rayrdma.transports import ownership
from rayrdma.transports.local_socket import LocalSocket, LocalSocketClient
from rayrdma.transports.ownership import UntrustedPath, check_directory, is_private, read_private, trust_user
from rayrdma.transports.shm import BadSegment, Segment

UID = os.geteuid()
FOREIGN = rf"belongs to another user \(uid {UID}\) and is not trusted; .*$"


def become_another_user(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make everything that the test has created look foreign. Changing the real owner would need root."""
    monkeypatch.setattr(os, "geteuid", lambda: UID + 1)
    monkeypatch.setattr(ownership, "_trusted_uids", set())


def test_a_private_or_missing_directory_passes(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"data")
    assert read_private(tmp_path / "file") == b"data"
    assert is_private(tmp_path)
    check_directory(tmp_path / "missing")
    assert not is_private(tmp_path / "missing")
    with pytest.raises(FileNotFoundError):
        read_private(tmp_path / "missing" / "file")


@pytest.mark.parametrize("mode", [0o777, 0o770, 0o755, 0o701], ids=oct)
def test_a_directory_that_is_open_to_others_is_refused(tmp_path: Path, mode: int) -> None:
    (tmp_path / "file").touch()
    tmp_path.chmod(mode)
    with pytest.raises(UntrustedPath, match=rf"open to other users \(mode {mode:o}\).*; run chmod 700 {tmp_path}$"):
        read_private(tmp_path / "file")
    assert not is_private(tmp_path)


def test_only_a_trusted_link_to_a_file_is_followed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "directory-link").symlink_to(tmp_path)
    (tmp_path / "file-link").symlink_to(tmp_path / "file")
    with pytest.raises(UntrustedPath, match="is a link or a file"):
        read_private(tmp_path / "directory-link" / "file")
    assert read_private(tmp_path / "file-link") == b""
    (tmp_path / "file").unlink()  # so that only the link can be the reason for a refusal
    become_another_user(monkeypatch)
    with pytest.raises(UntrustedPath, match=f"file-link {FOREIGN}"):
        ownership.open_trusted(tmp_path / "file-link", os.O_RDONLY)


def test_another_users_directory_is_refused_until_that_user_is_trusted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    become_another_user(monkeypatch)
    with pytest.raises(EnvironmentProblem, match=f"^{tmp_path} {FOREIGN}") as refusal:
        check_directory(tmp_path)
    assert str(pickle.loads(pickle.dumps(refusal.value))) == str(refusal.value)
    trust_user(UID)
    assert is_private(tmp_path)


@pytest.mark.parametrize("use", [read_private, Segment.attach, RobustMutex])
def test_a_file_is_refused_if_its_directory_is_replaced_after_the_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, use: Callable[[Path], object]
) -> None:
    Segment.create(tmp_path / "file", 2, [heartbeat_region(2)]).close()
    become_another_user(monkeypatch)
    monkeypatch.setattr(ownership, "check_directory", lambda path: None)
    with pytest.raises((UntrustedPath, BadSegment), match=f"^{tmp_path}/file {FOREIGN}"):
        use(tmp_path / "file")


def test_a_client_refuses_another_users_socket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = str(tmp_path / "0.socket")
    with contextlib.closing(LocalSocket(path, first=1)):
        become_another_user(monkeypatch)
        with pytest.raises(UntrustedPath, match=f"{path} {FOREIGN}"):
            LocalSocketClient(path)


def test_a_process_refuses_another_users_requests_and_logs_that_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    path = str(tmp_path / "0.socket")
    with contextlib.closing(LocalSocket(path, first=1)) as process:
        clients = [LocalSocketClient(path) for _ in range(3)]
        for client in clients:
            client.enqueue(b"request")
        become_another_user(monkeypatch)
        assert [process.take() for _ in range(3)] == [None] * 3
        assert [client.receive(30) for client in clients] == [b""] * 3
    (message,) = caplog.messages
    assert message.startswith(f"refused a connection: the process connected through {path} belongs to another user")
