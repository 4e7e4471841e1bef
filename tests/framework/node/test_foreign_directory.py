"""An actor's directory in shared memory is not used after another user has recreated it."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import pytest

from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.core.consensus.entries import MemorySet
from rayrdma.framework.node import ray_user, segments
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.segments import MachineShare
from rayrdma.framework.spec.limits import shape_for
from rayrdma.model.operations import READ, WRITE
from rayrdma.model.permissions import everyone
from rayrdma.model.regions import ENCODE, Region
from rayrdma.system.ray_support import ray_private
from rayrdma.transports import ownership
from rayrdma.transports.connection import PENDING
from rayrdma.transports.direct import Direct
from rayrdma.transports.local_socket import LocalSocket
from rayrdma.transports.ownership import UntrustedPath
from rayrdma.transports.shm import BadSegment, Segment, ShmConnection
from tests.transports.test_ownership import FOREIGN, become_another_user


@pytest.fixture
def folder(tmp_path: Path) -> LogDirectory:
    """A complete directory, in which this process is the replica."""
    folder, here = LogDirectory(str(tmp_path)), MachineShare("here", 0, (0,), (0, 2), "")
    (tmp_path / "shape").write_bytes(ENCODE((shape_for(1), 2)))
    folder.add_memory_set((here,), here)
    folder.segments.activate(MemorySet(0, (0,)))
    folder.membership.register(0)
    return LogDirectory(str(tmp_path))


@pytest.fixture
def replica(folder: LogDirectory) -> Iterator[LocalSocket]:
    with contextlib.closing(LocalSocket(folder.membership.socket_path(0), first=2)) as socket:
        yield socket


USES: dict[str, Callable[[LogDirectory], object]] = {
    "has_active_set": lambda folder: folder.segments.has_active_set,
    "shape": lambda folder: folder.segments.shape,
    "active_set": lambda folder: folder.segments.active_set,
    "shares": lambda folder: folder.segments.read_shares(0),
    "ids": lambda folder: folder.membership.ids,
    "check_available": LogDirectory.check_available,
    "create": lambda folder: folder.create(shape_for(1), 2, os.getpid()),
    "activate": lambda folder: folder.segments.activate(MemorySet(0, (0,))),
    "claim_id": lambda folder: folder.membership.claim_id(),
    "attach": lambda folder: folder.segments.attach(0),
}


@pytest.mark.parametrize("use", USES)
def test_nothing_is_read_from_it(folder: LogDirectory, monkeypatch: pytest.MonkeyPatch, use: str) -> None:
    become_another_user(monkeypatch)
    with pytest.raises((UntrustedPath, BadSegment), match=FOREIGN):
        USES[use](folder)


def test_a_replica_takes_it_for_removed_and_leaves_it_alone(
    folder: LogDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert (folder.membership.pid(0), folder.removed) == (os.getpid(), False)
    become_another_user(monkeypatch)
    assert (folder.membership.pid(0), folder.membership.mutex(0), folder.removed) == (0, None, True)
    folder.remove()
    assert (folder.path / "memory-0").exists()


def test_callers_that_knew_the_actor_refuse_it_and_send_nothing(
    folder: LogDirectory, replica: LocalSocket, monkeypatch: pytest.MonkeyPatch
) -> None:
    callers = SessionPool("tally", LocalDialer(folder))

    async def call_in_loop() -> None:
        in_loop = callers.async_session()
        become_another_user(monkeypatch)
        await in_loop.call("add", b"", reads=False, stale=False)

    with callers.borrow() as caller:
        with pytest.raises(UntrustedPath, match=FOREIGN):
            asyncio.run(call_in_loop())
        with pytest.raises(UntrustedPath, match=FOREIGN):
            caller.command("add", b"", timeout=30)
    with pytest.raises(UntrustedPath, match=FOREIGN):
        callers.call("add", b"", reads=False)
    monkeypatch.undo()
    assert [replica.take() for _ in range(3)] == [None] * 3


def test_a_long_value_is_not_read_from_another_users_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    regions = [Region("long", 1, everyone(1), of=msgspec.Raw, register_bytes=200_000, short_bytes=256)]
    with Segment.create(tmp_path / "memory", 1, regions) as segment:
        connection, value = ShmConnection(segment, regions, 0, 0), msgspec.Raw(ENCODE(bytes(100_000)))
        connection.post(Direct(WRITE, value, "long"))
        assert connection.post(Direct(READ, None, "long")) == value
        become_another_user(monkeypatch)
        assert connection.post(Direct(READ, None, "long")) is PENDING


def test_a_long_value_whose_file_is_gone_gets_no_response(tmp_path: Path) -> None:
    """The directory may have been emptied and recreated, while a process still maps the old memory."""
    regions = [Region("long", 1, everyone(1), of=msgspec.Raw, register_bytes=200_000, short_bytes=256)]
    with Segment.create(tmp_path / "memory", 1, regions) as segment:
        connection = ShmConnection(segment, regions, 0, 0)
        connection.post(Direct(WRITE, msgspec.Raw(ENCODE(bytes(100_000))), "long"))
        (file,) = tmp_path.glob("value-*")
        file.unlink()
        assert connection.post(Direct(READ, None, "long")) is PENDING


def test_a_process_with_another_format_does_not_find_the_actor_there(
    folder: LogDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert folder.segments.has_active_set
    monkeypatch.setattr(segments, "ACTIVE_SET_FILE", "present")  # as in FORMAT 3
    assert not folder.segments.has_active_set


@pytest.mark.parametrize(
    ("own", "owner", "trusted"), [(0, 1234, True), (1000, 1234, False), (0, 65534, False)], ids=str
)
def test_only_root_trusts_the_user_who_runs_its_ray_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, own: int, owner: int, trusted: bool
) -> None:
    (tmp_path / "overflowuid").write_text("65534\n")
    with monkeypatch.context() as patch:
        patch.setattr(ownership, "_trusted_uids", uids := set[int]())
        patch.setattr(ray_user, "OVERFLOW_UID", tmp_path / "overflowuid")
        patch.setattr(ray_user, "raylet_socket", lambda: "raylet")
        patch.setattr(os, "geteuid", lambda: own)
        patch.setattr(os, "lstat", lambda path: os.stat_result((0, 0, 0, 0, owner, 0, 0, 0, 0, 0)))
        ray_user.trust_ray_user()
    assert uids == ({owner} if trusted else set())


@pytest.mark.live
@pytest.mark.versions
@pytest.mark.usefixtures("on_ray")
def test_ray_tells_the_socket_of_its_node() -> None:
    path = ray_private.raylet_socket()
    assert path is not None
    assert Path(path).is_socket()
