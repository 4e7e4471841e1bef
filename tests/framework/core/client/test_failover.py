"""How long a client waits for one replica, and which connections it keeps."""

from itertools import pairwise

from rayrdma.framework.core.client.failover import (
    ARGUMENT_BYTES_PER_S,
    INITIAL_ATTEMPT_TIMEOUT_S,
    KEEP_SLOW_CONNECTION_S,
    MAX_ATTEMPT_TIMEOUT_S,
    MAX_LIVENESS_CHECK_S,
    MAX_RETRY_DELAY_S,
    MIN_RETRY_DELAY_S,
    REPLICA_CHECK_AFTER_S,
    REPLICA_CHECK_INTERVAL_S,
    Failover,
)
from rayrdma.framework.core.consensus.entries import Command
from rayrdma.framework.core.consensus.serving import ReadCall
from rayrdma.framework.core.consensus.waits import WaitCall

READ, COMMAND, WAIT = ReadCall("get", b""), Command(1, 1, 1, "add", b""), WaitCall("get", b"", b"")


def time_out(request, attempts, is_local):
    """Let attempts time out. Return the duration of each, and whether its connection was kept."""
    failover, now, results = Failover(0), 0.0, []
    for _ in range(attempts):
        failover.on_attempt(started := now)
        now = failover.deadline(request)
        results.append((round(now - started, 6), failover.on_no_reply(request, now, is_local, not is_local)))
    return [list(column) for column in zip(*results, strict=True)]


def test_a_request_that_starts_over_gets_its_time_in_the_end():
    for request, is_local in (READ, False), (WAIT, False), (COMMAND, True):
        assert time_out(request, 16, is_local)[0][-1] > 60


def test_the_timeout_of_a_remote_command_is_limited():
    assert time_out(COMMAND, 16, False)[0] == [INITIAL_ATTEMPT_TIMEOUT_S, 0.6, 1.8] + 13 * [MAX_ATTEMPT_TIMEOUT_S]


def test_a_large_request_and_a_long_poll_get_more_time():
    assert Failover(0).deadline(ReadCall("get", bytes(ARGUMENT_BYTES_PER_S))) == INITIAL_ATTEMPT_TIMEOUT_S + 1
    assert Failover(0).deadline(WAIT) == MAX_ATTEMPT_TIMEOUT_S


def test_only_timeouts_raise_the_timeout_and_a_response_resets_it():
    failover = Failover(0)
    failover.on_no_reply(READ, 0.1, True, False)
    assert failover.deadline(READ) == INITIAL_ATTEMPT_TIMEOUT_S
    failover.on_no_reply(READ, 1.0, True, False)
    assert failover.deadline(READ) > INITIAL_ATTEMPT_TIMEOUT_S
    failover.on_progress(5.0)
    assert failover.deadline(READ) == 5.0 + INITIAL_ATTEMPT_TIMEOUT_S


def test_a_slow_connection_is_replaced_less_and_less_often():
    """It may lead to a paused replica, but the response of a slow one must arrive in the end."""
    durations, kept = time_out(COMMAND, 40, False)
    closed_at = [sum(durations[: attempt + 1]) for attempt in range(40) if not kept[attempt]]
    assert len(closed_at) > 2
    assert closed_at[0] >= KEEP_SLOW_CONNECTION_S
    assert all(later > 1.9 * earlier for earlier, later in pairwise(closed_at))


def test_local_connections_and_long_polls_are_never_kept():
    assert not any(time_out(COMMAND, 3, True)[1] + time_out(WAIT, 3, False)[1])


def test_only_a_long_poll_checks_its_replica_rarely():
    assert Failover(0).liveness_interval(READ, 1.0) == MAX_LIVENESS_CHECK_S
    assert Failover(0).liveness_interval(WAIT, 1.0) > 1.0


def test_the_check_for_remaining_replicas_is_late_and_spaced():
    failover = Failover(0)
    assert not failover.is_replica_check_due(REPLICA_CHECK_AFTER_S)
    assert failover.is_replica_check_due(REPLICA_CHECK_AFTER_S + 0.1)
    failover.on_replica_check(10.0)
    assert not failover.is_replica_check_due(10.0 + REPLICA_CHECK_INTERVAL_S)
    assert failover.is_replica_check_due(10.1 + REPLICA_CHECK_INTERVAL_S)


def test_retries_slow_down_during_an_outage():
    failover = Failover(0)
    delays = [failover.next_retry_delay() for _ in range(100)]
    assert (delays[:10], delays[-1]) == (10 * [MIN_RETRY_DELAY_S], MAX_RETRY_DELAY_S)
    failover.on_progress(0.0)
    assert failover.next_retry_delay() == MIN_RETRY_DELAY_S
