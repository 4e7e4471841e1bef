"""Counts how often a run reaches each of the framework's recovery paths.

A workload that passes says nothing about a path that it never takes. The soak therefore fails if a count stays at zero.
"""

from collections import Counter
from collections.abc import Callable
from functools import wraps
from typing import NamedTuple

from rayrdma.framework.core.consensus.state import ExecutionLost
from tests.simulation import patching


class RecoveryPath(NamedTuple):
    """A function as `patching.locate` names it. Only the calls whose arguments satisfy ``applies`` count."""

    function: str
    applies: Callable[..., object] = lambda *args, **kwargs: True


def _is_duplicate(sessions, command, *_):
    return command.session in sessions._open and command.number <= sessions._open[command.session].last


def _is_early(sessions, command, *_):
    return command.session in sessions._open and command.number > sessions._open[command.session].last + 1


def _has_duplicate(inbox, command, *_):
    return command.messages[0].number <= inbox.last_number(command.sender)


DIVERGENCE = "a replica differs from its leader"
PATHS = {
    # The log
    "the leader changes": RecoveryPath(
        "supervisor.ReplicaSupervisor._record_leader_change", lambda replica, leader, had_leader: had_leader
    ),
    "a deposed leader discards its batch": RecoveryPath(
        "supervisor.ReplicaSupervisor._report", lambda replica, error: isinstance(error, ExecutionLost)
    ),
    "a leader brings a memory up to date": RecoveryPath("leader.Leader.write_missing"),
    "the ring overtakes a follower": RecoveryPath("log.Replica.catch_up_to"),
    "a replica installs a snapshot": RecoveryPath("state.ReplicaState.install"),
    "a snapshot is renewed in the background": RecoveryPath("snapshots.Snapshots._adopt_draft"),
    "a replica takes over another's snapshot": RecoveryPath("snapshots.Snapshots.take_over"),
    "the log moves to other memories": RecoveryPath("log.Replica._leave_memories"),
    # Blobs
    "arguments are distributed before their command": RecoveryPath("large_commands.distribute_arguments"),
    "a replica fetches a blob that its node lacks": RecoveryPath("blob_carrier.BlobCarrier._download"),
    "a node cannot pin a blob": RecoveryPath("carrier.Carrier.pin"),
    "the storage is searched for unnamed blobs": RecoveryPath("stored_blobs.delete_unnamed_blobs"),
    # Calls
    "a duplicate command is filtered": RecoveryPath("sessions.Sessions._apply_command", _is_duplicate),
    "a command arrives before its predecessor": RecoveryPath("sessions.Sessions._apply_command", _is_early),
    "an abandoned command becomes a no-op": RecoveryPath("session.noop_for"),
    "a handle finds its actor again": RecoveryPath("call_router.CallRouter.recover"),
    "queued calls follow their actor": RecoveryPath("handle_queue.HandleQueue._recover"),
    "a call waits for its argument": RecoveryPath("handle_queue.HandleQueue._resolve_arguments"),
    "a caller replaces a tunnel": RecoveryPath("tunnel_caller.Tunnels.forget"),
    "an interrupted claim is undone": RecoveryPath("claims.Claim._start_rollback"),
    # Messages
    "a duplicate message is filtered": RecoveryPath("inbox.Inbox.receive", _has_duplicate),
    "a duplicate arrives after its receipt was dropped": RecoveryPath("inbox._substitute_receipt"),
    "a delivery is retried": RecoveryPath("delivery.Delivery.fail"),
    "the outcome of an earlier leader's call is unknown": RecoveryPath("submission.unknown_outcome"),
    # Execution
    "a coroutine is loaded from its frame": RecoveryPath("loading.fill_frame"),
    "an upgrade carries over the frame of an edited function": RecoveryPath("older_code.marked"),
    DIVERGENCE: RecoveryPath("verifier.Verifier._add", lambda verifier, text, slot, actors, *_: actors),
    "a replica adopts the leader's state": RecoveryPath("follower.Follower._adopt"),
    "a diverged state is accepted": RecoveryPath("auditor.Auditor._accept_state"),
    "an atomic actor is rolled back": RecoveryPath("unit.ExecutionUnit.roll_back", lambda unit: not unit.actor_id),
    "a transaction is rolled back": RecoveryPath("members.MemberGroup.roll_back"),
    "a coroutine that blocks snapshots is evicted": RecoveryPath("machine.CoroutineMachine.eviction"),
    "a process dies during a call": RecoveryPath("markers.record_strike"),
    # Steps
    "a replay takes a step's answer from the log": RecoveryPath("step_inputs.InputCursor.take"),
    "a command drops its inputs": RecoveryPath(
        "executor.Executor._with_inputs", lambda executor, *_: executor._execution.has_dropped_inputs
    ),
    "a step loses its worker": RecoveryPath("step_workers.StepWorkers._remove", lambda workers, worker: worker.runs),
    # Pools
    "an actor leaves its pool": RecoveryPath("pool_machine.Pool._finish_move"),
    "a move out of a pool fails": RecoveryPath("pool_controller.PoolController._on_move_failed"),
    # Storage and nodes
    "a stand-alone actor's calls are replayed from storage": RecoveryPath("replay.start_replay"),
    "a pool is restored": RecoveryPath("pool_replay.replay_pool"),
    "a failed restore withdraws its claim": RecoveryPath("epochs.withdraw_claim"),
    "a snapshot replaces batches that were not stored": RecoveryPath(
        "journal_writer.JournalWriter.store_snapshot_instead"
    ),
    "another cluster takes an actor over": RecoveryPath("log_directory.LogDirectory.mark_taken_over"),
    "a majority of the memories is lost": RecoveryPath("placement.MemoryPlacement.mark_majority_lost"),
}


def count_recoveries(world):
    """Return a counter of the `PATHS` that the framework takes from now on, until the world ends."""
    counts = Counter()
    for name, path in PATHS.items():
        function = patching.current(path.function)
        patching.replace(world, path.function, _counting(function, path.applies, counts, name))
    return counts


def _counting(function, applies, counts, name):
    @wraps(function)
    def count_and_call(*args, **kwargs):
        if applies(*args, **kwargs):
            counts[name] += 1
        return function(*args, **kwargs)

    return count_and_call
