"""The configurations that are likely to expose each mutant, and what a configuration costs to run."""

from tests.simulation.actors import LOGGED_SOURCES
from tests.simulation.configuration import ENDLESS_LEASE_S
from tests.simulation.history import LOSSES

COSTLY_FEATURES = "remote", "arrays", "slow", "upgrades", "names", "leases", "queue", "ttl"


def has(configuration, *names):
    """Return whether a configuration has all these features, faults and sources of nondeterminism."""
    return {*names} <= {*configuration.features, *configuration.faults, *configuration.sources}


def has_losses(configuration):
    """Return whether a fault may cause a restore, which repairs or excuses much damage."""
    return any(fault in LOSSES for fault in configuration.faults)


def must_replay(configuration):
    """Return whether every method is fit for replay, so that any divergence is a violation."""
    return {*configuration.sources} <= {*LOGGED_SOURCES}


def is_busy(configuration):
    """Return whether the clients have time for many operations, which the cheapest runs lack."""
    return configuration.seconds >= max(2.0, 10 * configuration.think_seconds)


def count_logs(configuration):
    return len({pool or name for name, pool in configuration.ledgers})


def snapshots_often(configuration):
    return dict(configuration.limits).get("shape.ring") in (8, 16)


def has_stand_alone_ledger(configuration):
    return any(pool is None for _, pool in configuration.ledgers)


def forgets_senders(configuration):
    return "inbox.MAX_IDLE_SENDERS" in dict(configuration.limits)


def restores_named_calls(configuration):
    return configuration.has_named_calls and not configuration.flush_seconds and has(configuration, "power_loss")


NEEDS = {
    "abandoned_call_waits_for_ever": lambda c: has(c, "kill_waiting_client") and not c.stored,
    "blocked_actor_is_healthy": lambda c: has(c, "spinning_workflow") and not has_losses(c),
    "blocking_read_overtakes_remote_calls": lambda c: has(c, "remote", "references") and not c.dense,
    "call_overtakes_a_waiting_argument": lambda c: has(c, "remote", "references") and not c.dense,
    "cancelled_timer_fires": lambda c: has(c, "timers"),
    "clock_jumps_are_not_logged": lambda c: has(c, "timed") and must_replay(c),
    "d1_restarted_replica_takes_the_lead": lambda c: has(c, "kill"),
    "d4_unedited_workflow_prevents_upgrade": lambda c: c.has_workflows and not c.has_blockers,
    "d4_waiting_code_keeps_old_globals": lambda c: c.has_workflows and not c.has_blockers,
    "d6_evicted_task_repeats_its_call": lambda c: c.has_workflows and c.has_blockers and c.max_tail < 100,
    "emptied_shared_memory_is_final": lambda c: has(c, "empty_shared_memory") and c.is_single_node,
    "f3_iterator_is_detached": lambda c: (
        0 < c.max_tail < 100 and must_replay(c) and snapshots_often(c) and is_busy(c) and not c.has_blockers
    ),
    "failed_replica_restart_is_final": lambda c: has(c, "full_shared_memory") and c.dense and not c.stored,
    "full_disk_blocks_manager_restart": lambda c: has(c, "full_disk") and not has_losses(c),
    "interrupted_acquire_keeps_lock": lambda c: (
        has(c, "leases", "interrupts") and c.lease == ENDLESS_LEASE_S and not has_losses(c)
    ),
    "interrupted_get_loses_item": lambda c: has(c, "queue") and is_busy(c) and not has_losses(c),
    "log_time_jumps_with_wall_clock": lambda c: has(c, "clock", "timers", "ttl"),
    "n2_restore_forgets_finished_calls": restores_named_calls,
    "n2_snapshot_forgets_finished_calls": restores_named_calls,
    "o1_call_starts_before_it_is_stored": lambda c: c.calls_out and c.stored,
    "o3_new_leader_repeats_a_call": lambda c: c.calls_out and has(c, "kill"),
    "o4_blocking_starts_uncommitted_calls": lambda c: c.calls_out and has_stand_alone_ledger(c) and is_busy(c),
    "outage_counts_against_callers": lambda c: has(c, "pause", "ttl") and not has_losses(c),
    "receiver_forgets_a_sender_in_doubt": lambda c: (
        has(c, "messages", "duplicates") and forgets_senders(c) and count_logs(c) > 1 and is_busy(c) and not c.calls_out
    ),
    "remote_read_overtakes_writes": lambda c: has(c, "remote") and not c.dense,
    "s2_inputs_are_not_logged": lambda c: c.has_steps and must_replay(c),
    "s2_replay_runs_the_step": lambda c: c.has_steps,
    "s3_dropped_inputs_are_replayed": lambda c: c.has_steps and must_replay(c),
    "s4_step_fails_with_its_first_worker": lambda c: (
        has(c, "kill_step_worker") and not has(c, "kill") and not has_losses(c)
    ),
    "s4_step_is_sent_twice": lambda c: c.has_steps and c.max_tail > 0,
    "s5_abandoned_step_keeps_running": lambda c: has(c, "hanging_step"),
    "snapshot_of_coroutines_is_not_compared": lambda c: c.has_blockers and c.max_tail < 100 and must_replay(c),
    "storage_is_never_synced": lambda c: has(c, "power_loss") and not c.flush_seconds,
    "unloadable_state_is_accepted": lambda c: has(c, "awkward", "kill") and snapshots_often(c),
    # With a source, most timers call a method that no upgrade changes. Async methods have a second check.
    "upgrade_breaks_waiting_timers": lambda c: (
        has(c, "upgrades", "timers") and len(c.ledgers) == 1 and not (c.sources or c.max_tail or c.has_steps)
    ),
    "upgrade_fills_no_defaults": lambda c: c.has_operators,
    "upgrade_matches_members_by_value": lambda c: c.has_operators,
    "upgrade_repeats_a_migration": lambda c: c.has_operators,
    "upgrade_ignores_captured_values": lambda c: has(c, "upgrades"),
    "v2_batch_is_stored_without_its_blobs": lambda c: has(c, "arrays", "power_loss"),
    "v2_entry_is_written_without_its_blobs": lambda c: has(c, "arrays") and c.nodes > 1,
    "v3_snapshot_is_used_without_its_blobs": lambda c: has(c, "arrays", "kill") and snapshots_often(c),
    "v4_current_snapshot_loses_its_blobs": lambda c: has(c, "arrays") and snapshots_often(c),
    "w7_limit_cancels_accepted_work": lambda c: has(c, "low_memory") and c.max_tail > 0 and c.is_single_node,
    "watch_ends_at_restore": lambda c: (
        has(c, "watches", "empty_shared_memory") and c.stored and not has(c, "power_loss")
    ),
}
"""For each mutant, whether a `Configuration` is likely to expose it."""


def cost(configuration):
    """Return a rough estimate of a run's CPU time, in arbitrary units."""
    extras = [
        configuration.max_tail > 0,
        configuration.calls_out,
        configuration.has_steps,
        configuration.has_workflows,
        configuration.has_firewall,
        not configuration.has_hooks,
        not configuration.economical,
        snapshots_often(configuration),
        "auditor.MAX_CALL_DIGEST_BYTES" in dict(configuration.limits),
        *(feature in COSTLY_FEATURES for feature in configuration.features),
    ]
    nodes = 1 if configuration.is_single_node else 3
    return nodes * (count_logs(configuration) + sum(extras)) * (configuration.seconds + configuration.fault_count)
