"""A replica that is interrupted or fails restarts by itself, and its status says so meanwhile. No test needs Ray."""

from __future__ import annotations

import errno
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.common import background_failures
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, pack
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.node.heartbeats import Priority
from rayrdma.framework.node.membership import Membership
from rayrdma.framework.node.segments import Segments
from rayrdma.framework.persistence.ownership import begin_epoch
from rayrdma.framework.replica import incarnation, supervisor
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.replica.supervisor import RESTART_JOB, RUN_JOB
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.status import NOT_PARTICIPATING
from tests.framework.interrupted_shop import InterruptedShop, pending
from tests.framework.persistence.test_storing import begin, log_of, spec_of
from tests.leftovers import wait_for
from tests.needs import require_user_namespaces

TIMEOUT_S = 30.0
NO_SPACE = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


class Cluster:
    """A leader, as after ``join(leads=True)``, and a follower in this process."""

    def __init__(self, stack: ExitStack, spec: ActorSpec) -> None:
        self.spec, self.folder = spec, stack.enter_context(log_of(spec))
        self.leader = LocalReplica(
            self.folder, spec, partial(self.folder.membership.claim_id, process=0), priority=Priority.PREFERRED
        )
        stack.callback(self.leader.leave)
        self.follower = LocalReplica(self.folder, spec, partial(self.folder.membership.claim_id, process=1))
        stack.callback(self.follower.leave)
        self.remote, self.joined = (
            SessionPool("shop", LocalDialer(self.folder)),
            SessionPool("shop", LocalDialer(self.folder), self.leader.calls),
        )
        assert self.sell(1) == 1
        wait_for(lambda: self.leads(), "a leader")

    def sell(self, number: int) -> int:
        return result(self.remote.call("sell", pack([number]), False, TIMEOUT_S))

    def leads(self) -> bool:
        return self.leader._supervisor.is_leader

    def failures(self) -> dict[str, str]:
        return background_failures.failures(self.spec.origin)


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(supervisor, "RESTART_DELAY_S", 0.02)
    monkeypatch.setattr(supervisor, "STABLE_AFTER_S", 0.5)
    spec = spec_of(tmp_path, InterruptedShop)
    stored = getattr(request, "param", "") == "stored"
    with ExitStack() as stack:
        stack.callback(pending.clear)  # a trial puts back the interrupt that it has taken from this "cache"
        yield Cluster(
            stack, begin_epoch(spec, spec.storage) if stored else replace(spec, storage=None, present=spec.code)
        )


@pytest.mark.slow
@pytest.mark.parametrize("cluster", ["stored", "in memory"], indirect=True)
@pytest.mark.parametrize(
    ("interrupt", "phase"), [(KeyboardInterrupt, "apply"), (SystemExit, "apply"), (KeyboardInterrupt, "reproduces")]
)
def test_an_interrupt_in_a_method_of_a_joined_leader_blocks_no_caller(
    cluster: Cluster, interrupt: type[BaseException], phase: str, tmp_path: Path
) -> None:
    if phase == "apply":  # the leader tries only the first calls of a method on a copy
        for _ in range(20):
            cluster.joined.call("sell_two", NO_ARGUMENTS, False, TIMEOUT_S)
    # A session's first command goes through the socket, so only later ones execute on this thread.
    before = result(cluster.joined.call("sell", pack([0]), False, TIMEOUT_S))
    pending.extend([interrupt] if phase == "apply" else [interrupt, None])  # the trial follows the call itself
    with pytest.raises(interrupt) as raised:
        result(cluster.joined.call("sell_two", NO_ARGUMENTS, False, TIMEOUT_S))
    assert phase in [frame.name for frame in raised.traceback]
    sold = cluster.sell(0)
    assert sold in (before, before + 2), "the interrupted call is applied entirely or not at all"
    assert result(cluster.joined.call("count", NO_ARGUMENTS, True, TIMEOUT_S)) == sold
    assert result(cluster.joined.call("sell", pack([10]), False, TIMEOUT_S)) == sold + 10
    wait_for(lambda: cluster.leads(), "the replica to lead again")
    assert cluster.failures() == {}
    if cluster.spec.storage is not None:
        cluster.leader.leave()
        cluster.follower.leave()
        assert begin(spec_of(tmp_path, InterruptedShop))[1] == sold + 10


def test_an_ordinary_exception_of_a_signal_handler_is_not_the_result_of_a_method(
    cluster: Cluster, request: pytest.FixtureRequest
) -> None:
    def time_out(number: int, frame: object) -> None:
        raise TimeoutError

    request.addfinalizer(partial(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, time_out)))
    for _ in range(20):
        cluster.joined.call("sell_two", NO_ARGUMENTS, False, TIMEOUT_S)
    pending.append(partial(signal.raise_signal, signal.SIGUSR1))
    with pytest.raises(TimeoutError):
        cluster.joined.call("sell_two", NO_ARGUMENTS, False, TIMEOUT_S)
    assert result(cluster.joined.call("count", NO_ARGUMENTS, True, TIMEOUT_S)) in (41, 43)


@pytest.mark.slow
def test_an_interrupt_while_a_follower_catches_up_leaves_no_half_applied_call(cluster: Cluster) -> None:
    joined, follower = SessionPool("shop", LocalDialer(cluster.folder), cluster.follower.calls), cluster.follower
    parked, resume = threading.Event(), threading.Event()
    follower._supervisor.incarnation.wait_for_work = lambda seconds: (
        parked.set() or resume.wait()
    )  # only the caller steps it now
    try:
        wait_for(parked.is_set, "the follower's thread to pause")
        assert result(cluster.remote.call("sell_two", NO_ARGUMENTS, False, TIMEOUT_S)) == 3
        pending.append(KeyboardInterrupt)
        with pytest.raises(KeyboardInterrupt):
            joined.call("count", NO_ARGUMENTS, True, TIMEOUT_S)
        assert result(joined.call("count", NO_ARGUMENTS, True, TIMEOUT_S)) == 3
        assert follower.snapshot() is None
    finally:
        resume.set()
    wait_for(lambda: not follower.reporter.status().restarting, "the follower to restart")
    assert result(joined.call("count", NO_ARGUMENTS, True, TIMEOUT_S)) == 3


@pytest.mark.slow
@pytest.mark.parametrize("cluster", ["stored"], indirect=True)
@pytest.mark.parametrize(
    ("owner", "step"),
    [
        (Membership, "_try_lock"),
        (Segments, "attach"),
        (incarnation, "LocalSocket"),
        (incarnation, "heartbeat_board"),
        (Membership, "register"),
    ],
)
def test_a_restart_that_fails_is_shown_and_retried(
    cluster: Cluster, owner: Any, step: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with monkeypatch.context() as full:
        full.setattr(owner, step, failing := Mock(side_effect=NO_SPACE))
        cluster.leader._supervisor.incarnation.process.step = Mock(side_effect=RuntimeError("a bug"))
        wait_for(lambda: failing.call_count > 3, "several restarts")
        status = cluster.leader.reporter.status()
        assert (status.process, status.leads, status.restarting) == (NOT_PARTICIPATING, False, True)
        assert status.trouble.startswith("/dev/shm is full on ")
        assert cluster.failures() == {RUN_JOB: "RuntimeError: a bug", RESTART_JOB: status.trouble}
        assert cluster.sell(2) == 3
        assert result(cluster.joined.call("sell", pack([4]), False, TIMEOUT_S)) == 7
    wait_for(lambda: cluster.leads() and not cluster.failures(), "the replica to recover")
    assert cluster.sell(1) == 8
    assert [message.partition(":")[0] for message in caplog.messages if not message.startswith("failover of ")] == [
        "replica failed",
        "replica start failed",
    ]
    threads = lambda: [thread for thread in threading.enumerate() if thread.name in ("omega-p0", "storage")]  # noqa: E731
    wait_for(lambda: len(threads()) <= 3, "the threads of failed restarts to end")


@pytest.mark.slow
def test_an_error_between_two_steps_does_not_end_the_replica(cluster: Cluster) -> None:
    before = cluster.leader._supervisor.incarnation
    before.wait_for_work = Mock(side_effect=OSError(errno.EMFILE, os.strerror(errno.EMFILE)))
    wait_for(lambda: cluster.leader._supervisor.incarnation is not before and cluster.leads(), "a restart")
    assert "Too many open files" in cluster.leader.reporter.status().trouble
    assert cluster.sell(1) == 2


@pytest.mark.slow
@pytest.mark.parametrize("cluster", ["stored"], indirect=True)
@pytest.mark.parametrize("thread", ["heartbeat", "storage"])
def test_a_replica_restarts_if_one_of_its_threads_has_ended(cluster: Cluster, thread: str) -> None:
    before = cluster.leader._supervisor.incarnation
    (before.omega.stop if thread == "heartbeat" else before.journaler.close)()
    wait_for(lambda: cluster.leader._supervisor.incarnation is not before and cluster.leads(), "a restart")
    assert cluster.sell(1) == 2


def test_a_leader_callback_that_raises_is_reported_and_stops_no_heartbeat(cluster: Cluster) -> None:
    cluster.follower._supervisor._on_leader_change = Mock(side_effect=KeyError("rank"))
    before = cluster.follower._supervisor.incarnation
    cluster.leader.leave()
    assert cluster.sell(1) == 2
    assert wait_for(cluster.failures, "the report") == {"on_leader_change callback": "KeyError: 'rank'"}
    assert before.omega.thread.is_alive()


FULL_SHARED_MEMORY = """
import contextlib, os
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import Mock

from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.core.consensus.entries import Open
from rayrdma.framework.caller.sessions.blocking import LogClient
from rayrdma.framework.replica.watchdog import SharedMarkers
from rayrdma.framework.node.heartbeats import Priority
from tests.leftovers import wait_for
from tests.framework.persistence.test_storing import log_of, spec_of

spec = spec_of(Path("/unused"))
spec = replace(spec, storage=None, present=spec.code)
with log_of(spec) as folder:
    replica = LocalReplica(folder, spec, partial(folder.membership.claim_id, process=0))
    session = LogClient(LocalDialer(folder)).ask(Open("first")).session
    replica._supervisor.incarnation.process.step = Mock(side_effect=RuntimeError)
    wait_for(lambda: not folder.membership.pid(0), "the incarnation to end")
    with contextlib.suppress(OSError), open("/dev/shm/filler", "wb", buffering=0) as filler:
        while True:
            filler.write(bytes(1 << 20))
    try:
        (other := folder.path / "other").mkdir()
        SharedMarkers(other)  # must not die of SIGBUS
    except OSError as error:
        print(error.strerror)
    wait_for(lambda: replica.reporter.status().trouble.startswith("/dev/shm is full"), "the failed restart")
    os.unlink("/dev/shm/filler")
    print(LogClient(LocalDialer(folder)).ask(Open("first")).session == session)
    replica.leave()
"""


@pytest.mark.slow
@pytest.mark.live
def test_a_replica_restarts_once_a_full_dev_shm_has_space_again() -> None:
    require_user_namespaces()
    small = 'mount -t tmpfs -o size=64m tmpfs /dev/shm && exec "$0" -c "$1"'
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", small, sys.executable, FULL_SHARED_MEMORY]
    done = subprocess.run(command, capture_output=True, text=True, cwd=Path(__file__).parents[3], timeout=120)
    assert done.stdout == "No space left on device\nTrue\n", done.stderr
    assert done.stderr.count("replica start failed: /dev/shm is full on ") == 1
