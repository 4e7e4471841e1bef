"""The framework's limits, which each seed shrinks in its own way.

With the shipped limits, a run of a thousand calls would never fill a window, wrap a ring or unload an actor. A limit
decides only what something costs, so every check must pass with any of these values.
"""

import msgspec

from tests.simulation import patching

MAX_MEMBER_BYTES = 300_000
"""Replaces the size at which a member outgrows its pool."""
MAX_OUTGROWN_BYTES = 500_000
"""Replaces the size from which a write has to wait for that move."""
MAX_INPUT_BYTES = 100_000
"""Replaces the weight beyond which a command drops the answers of its steps, and is replicated by state."""

ARRAY_BYTES = 66_000
"""The size of the workload's arrays. A pickler passes no smaller buffer to its file separately."""
ALWAYS = {
    "member_table.MAX_MEMBER_BYTES": MAX_MEMBER_BYTES,
    "member_table.MAX_OUTGROWN_BYTES": MAX_OUTGROWN_BYTES,
    "step_inputs.MAX_INPUT_BYTES": MAX_INPUT_BYTES,
    "checkpoints.EXEMPT_BYTES": 100_000,
    # The shipped values of these would take most of a run's time.
    "planner.SILENT_NS": 8 * 10**9,
    "spreading.SPREAD_CHECK_INTERVAL_S": 0.3,
}
"""The values that every seed uses."""

WITH_TROUBLES = {
    "status_stuck.STUCK_AFTER_S": 1.0,
    "step_workers.MAX_ABANDONED_STEPS": 1,
    "health.HEALTH_CHECK_INTERVAL_S": 2.1,  # within `CRASH_LOOP_WINDOW_S`, a manager never starts its replica
    "health.IDLE_HEALTH_CHECK_INTERVAL_S": 2.0,
}
"""The values of the seeds in which workflows misbehave, so that reports and remedies come soon."""

RETENTION = "sessions.MIN_RESULT_RETENTION_INTERVALS"
SHAPE = "shape."
"""The prefix of the entries of `CHOICES` that are fields of each log's `LogShape`."""
GROUPS = {
    "the log": {
        "shape.ring": (8, 16, 64),
        "shape.large_bytes": (500, 2_000, 20_000),
        "log.MAX_ENTRIES_PER_READ": (1, 3),
        "snapshots.MIN_INCREMENT_BUDGET_BYTES": (1_000,),
        "snapshots.SLOW_COPY_BYTES": (10_000,),
        "leader.CHEAP_SNAPSHOT_BYTES": (0,),
    },
    "blobs": {
        "blob.MIN_BLOB_BYTES": (600, 3_000, 1 << 16),
        "blob.MAX_BLOB_BYTES": (1 << 16,),
        "blob_carrier.IDS_PER_REQUEST": (1,),
        "blob_service.SWEEP_INTERVAL_S": (0.0,),
        "stored_blobs.BLOBS_PER_READ": (1,),
    },
    "callers": {
        "channel.MAX_WINDOW": (4, 8),
        "channel.MAX_WINDOW_BYTES": (100,),
        "pipeline.MAX_GROUP_BYTES": (100,),
        "handle_queue.MAX_BACKLOG_BYTES": (0,),
        "call_router.PROBE_AFTER_IDLE_S": (0.1,),
        "live_process.MAX_MESSAGES_PER_STEP": (2,),
    },
    "checks and rollbacks": {
        "auditor.MAX_CALL_DIGEST_BYTES": (2_000, 1 << 16),
        "auditor.MAX_AUDITS_AT_ONCE": (1,),
        "unit.COMMANDS_PER_CHECKPOINT": (2, 8),
        "unit.MIN_HISTORY_BYTES": (200, 2_000),
        "background_copy.MIN_BACKGROUND_BYTES": (2_000,),
        "tail.MIN_COMMANDS_PER_BASE": (16,),
        "planner.SILENT_NS": (2_500_000_000,),
    },
    "pools": {
        "member_table.MAX_LOADED_MEMBERS": (1, 2),
        "member_table.UNLOAD_AFTER_IDLE_NS": (10**8,),
        "member_table.MAX_TRACKED_CHANGES": (1,),
        "member_calls.COMMANDS_PER_MAINTENANCE": (1, 4),
        "member_table.MAX_FORKS": (1,),
    },
    "messages": {
        "outbox.MAX_MESSAGES_PER_DELIVERY": (1, 2),
        "delivery_batch.MAX_BATCH_ROUTES": (1, 2),
        "delivery.ROUTE_TIME_SLICE_S": (0.001,),
        "inbox.MAX_IDLE_SENDERS": (0,),  # only a backup needs those, and no seed restores one
    },
    "storage": {
        "checkpoints.MIN_BYTES_BETWEEN": (2_000, 20_000),
        "journaler.MAX_UNSTORED_BYTES": (1_000,),
        "folder.PREALLOCATE_BYTES": (256,),
    },
}
"""The values that a seed may give each limit. Some paths need several small limits of one group at once."""
CHOICES = {name: values for group in GROUPS.values() for name, values in group.items()}
GROUP_SHARES = 0.0, 0.0, 0.3, 0.9, 0.9
"""For each group, a seed draws one of these as the probability that it changes a limit."""

ECONOMICAL = {
    # A real leader digests few of a busy actor's calls, because that takes time. In a simulation it takes none.
    "auditor.MAX_CALL_DIGEST_BYTES": 0,
    "election.MULTI_NODE_HEARTBEAT_INTERVAL_S": 0.1,
    "poll_interval.BUSY_FOLLOWER_POLL_S": 0.16,
    "poll_interval.MIN_FOLLOWER_POLL_S": 0.04,
    "live_process.REMOTE_POLL_INTERVAL_S": 1.0,
    "leader.TERM_POLL_DELAY_MS": 100.0,
    "leader.IDLE_COMMIT_DELAY_MS": 20.0,
    "watchdog.MULTI_NODE_CHECK_INTERVAL_S": 0.1,
    "watchdog.SINGLE_NODE_CHECK_INTERVAL_S": 0.25,
    "failover.MIN_RETRY_DELAY_S": 0.004,
    "failover.MAX_RETRY_DELAY_S": 0.15,
    "failover.MIN_LIVENESS_CHECK_S": 0.004,
    "failover.MAX_LIVENESS_CHECK_S": 0.06,
}
"""Fewer digests, and longer intervals for the loops that only poll. Those would take most of a run's CPU time."""
ECONOMICAL_SHARE = 0.95
"""The share of the seeds that use `ECONOMICAL`. The others keep the shipped timing."""


def draw_limits(rng):
    """Return the limits that a seed changes, as pairs of a name and a value."""
    limits = []
    for group in GROUPS.values():
        share = rng.choice(GROUP_SHARES)
        limits += [(name, rng.choice(values)) for name, values in group.items() if rng.random() < share]
    return tuple(limits)


def apply_limits(world, configuration):
    """Put a configuration's limits into effect, until the world ends."""
    limits = ALWAYS | (ECONOMICAL if configuration.economical else {}) | dict(configuration.limits)
    if "arrays" in configuration.features:
        limits.setdefault("blob.MIN_BLOB_BYTES", ARRAY_BYTES)
    if configuration.has_troubles:
        limits |= WITH_TROUBLES
    if configuration.max_tail:
        limits["tail.MAX_TAIL_COMMANDS"] = configuration.max_tail
    fields = {name.removeprefix(SHAPE): limits.pop(name) for name in list(limits) if name.startswith(SHAPE)}
    if "ring" in fields:  # results are cached for a ring's worth of slots, and a retry that comes later fails
        intervals = patching.current(RETENTION)
        limits[RETENTION] = intervals * patching.current("limits.POOL_SHAPE").ring // fields["ring"]
    shape_for = patching.current("limits.shape_for")
    limits["limits.shape_for"] = lambda state_bytes: msgspec.structs.replace(shape_for(state_bytes), **fields)
    limits["limits.POOL_SHAPE"] = msgspec.structs.replace(patching.current("limits.POOL_SHAPE"), **fields)
    for name, value in limits.items():
        patching.replace(world, name, value)
