"""Places the blobs of a leader's commands on the nodes of its memories, and releases them (rules V2 and V4)."""

from __future__ import annotations

from collections.abc import Sequence

from rayrdma.framework.core.consensus.carrier import ARGUMENTS
from rayrdma.framework.core.consensus.entries import LOG, Command, Request
from rayrdma.framework.core.consensus.interface import REFUSE
from rayrdma.framework.core.consensus.sessions import replaced
from rayrdma.framework.core.consensus.state import ReplicaState
from rayrdma.framework.core.serde.calls import pack, pack_exception
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.blobs.blob import blob_in_heap
from rayrdma.transports.blobs.bundle import is_bundle, moved_into


async def distribute_arguments(state: ReplicaState, memories: Sequence[int], slot: int, command: Command) -> Command:
    """Return a command whose blobs are on a majority, or else the refusal to log in its place.

    Args:
        slot: the earliest slot that the command can get.
    """
    if not is_bundle(command.arguments):
        return command
    carrier = state.snapshots.carrier
    arguments = moved_into(command.arguments, state.sessions.new_blob or blob_in_heap)
    problem = await carrier.distribute(memories, ARGUMENTS, slot, arguments)
    if not problem:
        return replaced(command, command.method, arguments)
    for memory in memories:  # the blobs that did fit must not keep their nodes full
        carrier.release(memory, ARGUMENTS, slot + 1)
    # Only the log knows whether an earlier attempt has been executed, so the refusal goes through it.
    error = EnvironmentProblem(f"the call with {len(arguments)} bytes of arguments was not executed: {problem}")
    return replaced(command, REFUSE, pack((pack_exception(error),)))


def release_unlogged(state: ReplicaState, memories: Sequence[int], slot: int, requests: Sequence[Request]) -> None:
    """Release the large arguments of requests whose slot does not hold them, as after a refusal.

    Otherwise a ring of refused calls would keep theirs, and leave no room for the snapshot that frees the ring.
    """
    if any(type(request) is Command and is_bundle(request.arguments) for request in requests):
        for memory in memories:
            state.snapshots.carrier.release(memory, ARGUMENTS, slot + 1)


def release_entries(state: ReplicaState, memories: Sequence[int], below: int) -> None:
    """Release the blobs of the entries and arguments before a slot."""
    for memory in memories:
        for region in LOG, ARGUMENTS:
            state.snapshots.carrier.release(memory, region, below)
