"""Records each term that a replica starts while another one leads, and checks rule D1."""

from typing import NamedTuple
from weakref import WeakKeyDictionary

from tests.simulation import patching
from tests.simulation.checks import require

BEGIN_TERM = "state.ReplicaState.begin_term"
ADOPT = "leader.Leader.adopt"
ELECTION_S = 0.02
"""Replicas that start their terms within this time compete in one election."""
SUSPICION_S = 1.5
"""How long after its end a fault may still get a leader suspected."""
NETWORK_DISTURBANCES = "kill", "crash", "pause", "partition", "reset_connections", "lose_node"
"""The faults that can separate a leader from memories on other nodes, without touching its process."""
LASTING_DISTURBANCES = "stalls", "starve", "empty_shared_memory", "full_shared_memory"
"""The faults that can also harm a leader which was elected after they had begun."""


class Challenge(NamedTuple):
    """The start of a term while another replica leads. Processes are named as in a `Fault`.

    Attributes:
        client: the name of the client whose joined replica is the challenger; empty for the actor's own replicas.
    """

    time: float
    challenger: str
    leader: str
    leads_since: float
    client: str = ""


def record_challenges(run):
    """Add each `Challenge` to the history, until the world ends."""
    begin_term = patching.current(BEGIN_TERM)
    adopt = patching.current(ADOPT)
    established_at = WeakKeyDictionary()

    def adopt_and_record(leader):
        if has_adopted := adopt(leader):
            established_at[leader] = run.kernel.now
        return has_adopted

    def record_and_begin(state):
        running = [(process, replica) for process, replica in run.replicas if replica.incarnation.running]
        logs = [_log_of(replica) for _, replica in running if replica.incarnation.replica.state is state]
        client = run.clients.get(run.kernel.process)
        for process, replica in running:
            leader = replica.incarnation.replica.leader
            if _log_of(replica) in logs and leader in established_at:
                # A leader may not notice that it was deposed, so count only the first challenge of its term.
                since = established_at.pop(leader)
                names = repr(run.kernel.process), repr(process)
                run.history.challenges.append(Challenge(run.kernel.now, *names, since, client.name if client else ""))
        return begin_term(state)

    patching.replace(run.world, ADOPT, adopt_and_record)
    patching.replace(run.world, BEGIN_TERM, record_and_begin)


def _log_of(replica):
    # Spreading from one node restarts every replica, so a leader that has yet to restart is about to end anyway.
    return replica.spec.birth, replica.log_dir.segments.single_node


def check_leadership(history):
    """D1: a replica takes the lead from a healthy leader only if a client has joined with ``leads=True``."""
    for challenge in history.challenges:
        joins = [join for join in history.of_kind("join") if join.client == challenge.client]
        is_requested = any(join.value and join.start <= challenge.time for join in joins)
        is_election = challenge.time < challenge.leads_since + ELECTION_S
        is_founded = is_requested or is_election or _was_disturbed(history, challenge)
        require(is_founded, "a healthy leader was deposed", challenge)


def _was_disturbed(history, challenge):
    def recent(*kinds):
        return history.faults_during(kinds, challenge.time - SUSPICION_S, challenge.time)

    if any(challenge.leader in pause.target for pause in recent("pause", "pause_client")):
        return True
    if recent(*LASTING_DISTURBANCES):
        return True
    if history.configuration.is_single_node:
        return False
    # A leader that was elected during a fault has a majority despite it, so the end of that fault must not depose it.
    return any(fault.start >= challenge.leads_since - ELECTION_S for fault in recent(*NETWORK_DISTURBANCES))
