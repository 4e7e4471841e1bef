"""Checks of a finished run against docs/guides/guarantees.md.

Each check takes a `History` and raises `Violation` for the first broken guarantee that it finds.
"""

import graphlib
import itertools
import math
import re
from collections import Counter, defaultdict

from ray.exceptions import ActorDiedError

import rayrdma
from rayrdma.framework.caller.refs.pooled_ref import MoveFailed
from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.framework.core.coroutines.protocol import StateNotCopyable
from rayrdma.framework.spec.actor_spec import NotRestored, OwnedElsewhere
from rayrdma.framework.storage.journal import Moved
from rayrdma.testing.world.clock import START_OF_TIME_NS
from tests.simulation.actors import BUSY_S, LOGGED_SOURCES, TICKS, Refused, extend
from tests.simulation.configuration import ENDLESS_LEASE_S, TTL_S, WAITING_LEDGER
from tests.simulation.history import LOSSES, PROMPT_S, SHORTAGES, STORAGE_FAILURES, reports_divergence
from tests.simulation.recoveries import DIVERGENCE

CAUSED_BY_CLIENTS = "call", "sent", "scheduled", "repeating"
"""The kinds of entry that a client's operation appends itself. Messages and timers append the others."""
READS = "read", "stale read"
TRANSACTIONS = "transaction", "nested call"
KEEPING_A_VARIABLE = "append_and_wait", "iterate_and_wait", "hash_and_wait"
CREATIONS = "create", "get or create", "rent"
LEADER_LOSSES = "kill", "kill_client", "pause", "pause_client", "partition", "stalls", "starve", "crash", *LOSSES
REPLICA_FAILURES = "full_shared_memory", "add_nodes", *LOSSES
"""The faults that a replica may answer with an error and a restart."""
FLUSH_SLACK_S = 0.25
CLOCK_PACE = 1.1
"""How much faster than elapsed time the log's time may run."""
CLOCK_LAG_S = 0.0015
"""How far a method's reading of the clock may lag behind the leader's clock."""
CLOCK_TOLERANCE_S = 0.05
"""How far log time may be from the true time, if no clock has been set."""
PROGRAMMING_ERROR = re.compile(r"\b(Assertion|Attribute|Index|Key|Name|Type|UnboundLocal|ZeroDivision)Error\b")
WAITER_RESTART_S = 2.0
UNDO_WAIT_S = 5.0
"""An interrupted call waits this long for its undo, which then continues in the background."""


class Violation(AssertionError):
    """A broken guarantee. ``signature`` is the same for all failures of one kind."""

    def __init__(self, signature, *evidence):
        super().__init__("\n  ".join([signature, *map(str, evidence)]))
        self.signature = signature


def require(condition, signature, *evidence):
    if not condition:
        raise Violation(signature, *evidence)


def names_a_blocker(error):
    """Return whether an error blames one of the ledger's coroutines that cannot be copied."""
    return "hash_and_wait" in str(error) or "_act_and_hash" in str(error)


def refuses_dropped_inputs(error):
    """Return whether a command was refused because it has too many inputs, and a blocker keeps it from its state."""
    return "too large to log" in str(error) and names_a_blocker(error)


def heads_of(entries):
    """Return the head of every prefix of a ledger's entries, starting with the empty one."""
    return list(enumerate(itertools.accumulate(entries, extend, initial=0)))


def surviving_heads(history):
    """Return the heads that the final state of each ledger descends from."""
    return {name: set(heads_of(entries)) for name, entries in history.ledgers.items()}


def positions(history):
    """Return where each operation's entries are in the final state, as {operation id: {ledger: position}}."""
    found = defaultdict(dict)
    for name, entries in history.ledgers.items():
        for position, (kind, call, *_) in enumerate(entries, 1):
            if kind in CAUSED_BY_CLIENTS:
                found[call][name] = position
    return found


def surviving_reads(history):
    """Return the linearizable reads whose result was not lost afterwards."""
    survivors = surviving_heads(history)
    return [read for read in history.of_kind("read") if read.heads and not _is_lost(read, survivors)]


def _is_lost(operation, survivors):
    return any(name in survivors and head not in survivors[name] for name, head in operation.heads.items())


def _losses_since(history, start):
    """Return the faults that may have caused a restore since ``start``."""
    return history.faults_during(LOSSES, start, math.inf) if history.configuration.stored else []


def may_lose_its_end(history, operation):
    """Return whether a restore may have undone a call's cancellation, which ``flush_seconds`` allows."""
    window = history.configuration.flush_seconds
    losses = _losses_since(history, operation.start) if window else []
    return any(operation.start <= loss.start <= operation.end + window + FLUSH_SLACK_S for loss in losses)


def may_be_rolled_back(history, operation):
    return bool(history.configuration.flush_seconds and _losses_since(history, operation.start))


def check_exactly_once(history):
    """No call executes twice, a rejected call never executes, and a transaction executes everywhere or nowhere."""
    for name, entries in history.ledgers.items():
        calls = Counter(call for kind, call, *_ in entries if kind in CAUSED_BY_CLIENTS)
        for call, count in calls.items():
            require(count == 1, "a call executed twice", name, history.operations[call])
    for call, places in positions(history).items():
        operation = history.operations[call]
        require(not isinstance(operation.error, rayrdma.UsageError), "a rejected call executed", operation)
        require(not isinstance(operation.error, Refused), "a failed atomic call was not rolled back", operation)
        if operation.kind in TRANSACTIONS:
            require({*places} == {*operation.actors}, "a transaction executed in part", operation, places)


def check_results(history):
    """Each write returns its own result, and not that of another call."""
    places, survivors = positions(history), surviving_heads(history)
    for operation in history.of_kind("write", "send", "schedule", "repeat", "cancel", *TRANSACTIONS):
        if operation.heads and not _is_lost(operation, survivors):
            returned = {name: head[0] for name, head in operation.heads.items()}
            require(returned == places[operation.id], "a call returned another's result", operation)


def check_durability(history):
    """The final state contains everything that was acknowledged or read, except within ``flush_seconds`` of a loss."""
    survivors, lost_writes = surviving_heads(history), defaultdict(list)
    for operation in history.operations:
        if not _is_lost(operation, survivors):
            continue
        if operation.kind == "stale read":
            require(_losses_since(history, 0.0), "a stale read returned a state that never existed", operation)
            continue
        require(may_be_rolled_back(history, operation), "an acknowledged result is lost", operation)
        if operation.kind != "read":
            lost_writes[operation.actors[0]].append(operation)
    for writes in lost_writes.values():
        periods = []  # the first write of each period of flush_seconds; one loss explains one period
        for write in sorted(writes, key=lambda write: write.end):
            if not periods or write.start > periods[-1].end + history.configuration.flush_seconds + FLUSH_SLACK_S:
                periods.append(write)
        require(len(periods) <= len(_losses_since(history, 0.0)), "more than flush_seconds of calls are lost", *periods)


def check_thread_order(history):
    """The calls of one thread to one actor execute in order, even those that timed out or were interrupted."""
    places, latest = positions(history), {}
    for read in surviving_reads(history):
        places[read.id] = {name: head[0] + 0.5 for name, head in read.heads.items()}
    for operation in history.operations:
        for name, position in places.get(operation.id, {}).items():
            before, earlier = latest.get((operation.thread, name), (0, None))
            if before > position:
                raise Violation(f"a thread's {operation.kind} overtook its earlier {earlier.kind}", earlier, operation)
            latest[operation.thread, name] = position, operation


def check_strict_serializability(history):
    """One order of all calls, reads and transactions agrees with every ledger's history and with real time."""
    graph, chains = graphlib.TopologicalSorter(), {}
    for name, entries in history.ledgers.items():
        chains[name] = [_node(name, position, entry) for position, entry in enumerate(entries)]
        for earlier, later in itertools.pairwise(chains[name]):
            graph.add(later, earlier)
    reads = surviving_reads(history)
    for read in reads:
        for name, (length, _) in read.heads.items():
            chain = chains.get(name, [])
            graph.add(read.id, *chain[:length][-1:])
            for later in chain[length : length + 1]:
                graph.add(later, read.id)
    # Real time is a chain with one node per start or end, which avoids an edge for every pair of operations.
    instants = []
    for operation in [*reads, *(history.operations[call] for call in positions(history))]:
        instants.append(operation.started)
        graph.add(operation.id, ("time", operation.started))
        if operation.heads:
            instants.append(operation.ended)
            graph.add(("time", operation.ended), operation.id)
    for earlier, later in itertools.pairwise(sorted(instants)):
        graph.add(("time", later), ("time", earlier))
    try:
        graph.prepare()
    except graphlib.CycleError as error:
        cycle = [history.operations[node] for node in error.args[1][1:] if isinstance(node, int)]
        raise Violation("the calls are not strictly serializable", *cycle) from None


def _node(name, position, entry):
    return entry[1] if entry[0] in CAUSED_BY_CLIENTS else ("entry", name, position)


def check_messages(history):
    """Each message is received once and in order, and its ``then`` callback gets the receiver's result once."""
    received, confirmed, carried, survivors = defaultdict(list), defaultdict(list), {}, surviving_heads(history)
    for name, entries in history.ledgers.items():
        for head, (kind, call, *details) in zip(heads_of(entries)[1:], entries, strict=True):
            if kind == "received":
                received[call].append((name, head))
                carried[call] = details
            elif kind == "confirmed":
                confirmed[call].append((name, *details))
    for sender, entries in history.ledgers.items():
        latest = {}
        for _, call, receiver, by_name, *_ in (entry for entry in entries if entry[0] == "sent"):
            operation, deliveries, results = history.operations[call], received.pop(call, []), confirmed.pop(call, [])
            once = [name for name, _ in deliveries] == [receiver]
            require(once, "a message was not received exactly once", operation, deliveries, results)
            existed = survivors[sender].issuperset(carried[call])
            require(existed, "a message carried a state that never existed", operation, carried[call])
            head = deliveries[0][1]
            require(results == [(sender, head)], "a callback did not get the result once", operation, head, results)
            require(latest.get((receiver, by_name), (0,)) < head, "messages were received out of order", operation)
            latest[receiver, by_name] = head
    require(not received and not confirmed, "a message arrived that was never sent", dict(received), dict(confirmed))


def check_timers(history):
    """A timer fires unless it is cancelled, once per period, never early, and never after a successful ``cancel``."""
    for name, entries in history.ledgers.items():
        require(not (failures := history.failed_messages.get(name, [])), "a timer or callback failed", *failures)
        events = defaultdict(list)
        for position, (kind, call, *details) in enumerate(entries, 1):
            if kind in ("fired", "cancelled"):
                events[call, details[0]].append((kind, details[1], position))
        for kind, call, *details in entries:
            if kind == "scheduled":
                for number in range(details[2]):
                    _check_timer(history, name, call, *details[:2], events.pop((call, number), []), False)
            elif kind == "repeating":
                _check_timer(history, name, call, *details, events.pop((call, 0), []), True)
        require(not events, "a timer fired that was never started", name, dict(events))


def _check_timer(history, name, call, started_at, delay, events, repeats):
    operation = history.operations[call]
    story = "".join("F" if kind == "fired" else "CN"[not value] for kind, value, _ in events)  # N: cancel was too late
    before, _, after = story.partition("C") if "C" in story else story.partition("N")
    require("C" not in story or not after, "a timer fired after it was cancelled", operation, events)
    if repeats:
        require(story != before and len(before) <= TICKS, "a repeating timer stopped by itself", operation, events)
        require(len(after) <= 1, "a timer fired after it was cancelled", operation, events)
    else:
        require(not after, "a timer that had not started could not be cancelled", operation, events)
        require(story in ("F", "FN", "C"), "a timer did not fire exactly once", operation, events)
    firings = [(time, position) for kind, time, position in events if kind == "fired"]
    for count, (time, position) in enumerate(firings, 1):
        require(time >= started_at + count * delay - 1e-5, "a timer fired early", operation, events)
        # A restore or a move measures the time with the wall clock, which may have jumped.
        if history.faults_during(LOSSES, operation.start, math.inf) or name in history.moved:
            continue
        for witness in history.operations:
            if witness.heads.get(name, (0,))[0] >= position and not may_be_rolled_back(history, witness):
                due = operation.start + count * delay / CLOCK_PACE - _max_jump_at_failover(history, witness.end)
                require(witness.end >= due - 0.01, "a timer fired early in elapsed time", operation, witness)


def _max_jump_at_failover(history, end):
    """Return how far the failovers before ``end`` may have advanced log time (see "Limits of the clocks").

    A leader whose node has its clock set back slows down by a tenth. Replicas on other nodes do not.
    """
    jumps = history.faults_during(("clock",), 0.0, end)
    set_back_at = min((jump.start for jump in jumps if jump.target.startswith("-")), default=end)
    may_fail_over = history.faults_during(LEADER_LOSSES, set_back_at, end)
    if history.configuration.nodes == 1 or not may_fail_over:
        return 0.0
    return (end - set_back_at) * (CLOCK_PACE - 1)


def check_suspended_calls(history):
    """A suspended call or a background task ends once, with the variables that it had when it began to wait."""
    entries, endings = history.ledgers.get(WAITING_LEDGER, []), defaultdict(list)
    for kind, call, *details in entries:
        if kind in ("resumed", "gave up"):
            endings[call].append((kind, *details))
    began = positions(history)
    for operation in history.of_kind("pass_gate", "hang", *KEEPING_A_VARIABLE, "spawn"):
        ends, position = endings[operation.id], began[operation.id].get(WAITING_LEDGER)
        require(len(ends) <= 1, "a suspended call ended twice", operation, ends)
        resumed = ("resumed", position) if operation.kind in KEEPING_A_VARIABLE else ("resumed",)
        require(ends in ([], [resumed], [("gave up",)]), "a suspended call lost a variable", operation, ends, position)
        if operation.kind in (*KEEPING_A_VARIABLE, "spawn"):
            require(bool(ends) == bool(position), "a suspended call or a task never ended", operation, ends)
        if isinstance(operation.error, rayrdma.CallCancelled) and not may_be_rolled_back(history, operation):
            require(ends != [resumed], "a suspended call continued after its cancellation", operation)


def check_watches(history):
    """A watch receives only states that existed, and ends on the latest one."""
    for watch in history.watches:
        heads = heads_of(history.ledgers[watch.actor])
        if not _losses_since(history, 0.0):
            require({*watch.heads} <= {*heads}, "a watch received a state that never existed", watch)
        ended = any(watch.client in fault.clients for fault in history.faults if fault.end == math.inf)
        if watch.baseline is not None and not ended:
            last = [watch.baseline, *watch.heads][-1]
            require(last == heads[-1], "a watch did not end on the latest value", watch, heads[-1])


def check_upgrades(history):
    """After ``upgrade`` has returned, the actor runs the new class."""
    for upgrade in history.of_kind("upgrade"):
        if upgrade.succeeded and not may_be_rolled_back(history, upgrade):
            require(upgrade.value.wanted == upgrade.value.running, "an upgrade had no effect", upgrade)


def check_findings(history):
    """A method that takes its clock and randomness from the log is never found to be nondeterministic."""
    if {*history.configuration.sources} <= {*LOGGED_SOURCES, "declared"}:
        require(not history.recoveries[DIVERGENCE], "a deterministic method was found to differ on a replica")
    suspects = "_effect", "_trial", "_undeclared", ".append_to_both", ".call_and_block"
    for names in sorted(history.unrepeatable):  # one finding may list several suspects
        is_founded = any(name.endswith(suspects) for name in names.split(" or "))
        require(is_founded, "a deterministic method was found to be nondeterministic", names)


def check_clocks(history):
    """The time in a method never decreases, shows how long the method has taken, and is the time of the call."""
    is_true_time = "clock" not in history.configuration.faults
    for entries in history.ledgers.values():
        latest = 0.0
        for kind, call, *details in entries:
            if kind == "call" and details:
                times = details
            elif kind == "value" and details[0] == "timed":
                times = started, computed, slept = details[1]
                # While log time runs slowly to follow a clock that was set back, sleeps take a method ahead of it.
                has_advanced = computed - started >= BUSY_S - CLOCK_LAG_S or not is_true_time
                require(has_advanced, "a method's clock stood still", history.operations[call], times)
                require(slept - computed >= BUSY_S - 1e-6, "a method's clock ignored its sleep", times)
            else:
                continue
            operation, seconds = history.operations[call], times[0] - START_OF_TIME_NS / 1e9
            if kind == "call":
                require(times[0] >= latest, "log time went backwards", operation, times, latest)
                latest = times[0]
            if is_true_time and operation.kind == "write":
                end = operation.end if operation.succeeded else math.inf
                is_timely = operation.start - CLOCK_TOLERANCE_S <= seconds <= end + CLOCK_TOLERANCE_S
                require(is_timely, "log time is not the time of the call", operation, seconds)


def check_random_values(history):
    """No two calls draw the same id or the same random number."""
    entries = (entry for entries in history.ledgers.values() for entry in entries)
    drawn = [value for entry in entries if entry[0] == "value" and entry[2] == "drawn" for value in entry[3][1:]]
    repeated = [value for value, count in Counter(drawn).items() if count > 1]
    require(not repeated, "two calls drew the same random value", *repeated)


def check_log(history):
    """No replica fails without a cause, and no job with a programming error. A retry hides both from the callers."""
    had_cause = history.faults_during(REPLICA_FAILURES, 0.0, math.inf) or history.recoveries[DIVERGENCE]
    for line in history.logged:
        require(had_cause or "logs: replica failed" not in line, "a replica failed without a cause", line)
        if error := PROGRAMMING_ERROR.search(line):
            raise Violation(f"the framework logged {error[0]}", line)


def check_latencies(history):
    """A healthy actor responds without waiting for a timeout or a retry."""
    for what, seconds in history.latencies.items():
        require(seconds < PROMPT_S, f"{what} is slow without a fault", seconds)


def check_restart(history):
    """Processes that rebuild a ledger from its snapshots and its log arrive at the state that the auditor has read."""
    for name, (entries, version) in history.after_restart.items():
        before = history.ledgers[name]
        require(entries[: len(before)] == before, "a restart lost or changed an entry", name)
        # A restore cancels the direct calls that still wait although their caller has died.
        added = [entry for entry in entries[len(before) :] if entry[0] != "gave up"]
        require(not added, "a restart added an entry", name, *added)
        require(version == history.versions[name], "a restart changed the version", name, version)


def check_tokens(history):
    """A fencing token is higher than every earlier one."""
    grants = [acquire for acquire in history.of_kind("acquire", "final acquire") if acquire.value]
    for one, other in itertools.combinations(grants, 2):
        rising = one.value < other.value if one.ended < other.started else one.value != other.value
        require(rising, "a fencing token did not rise", one, other)


def check_leases(history):
    """No more clients hold a permit than there are permits, a live holder keeps its own, and none is leaked."""
    configuration, holds, unreleased = history.configuration, [], 0
    releases = {release.value[0]: release for release in history.of_kind("release")}
    for acquire in history.of_kind("acquire"):
        release = releases.get(acquire.id)
        if release is None:
            unreleased += bool(acquire.value) or _outcome_is_unknown(history, acquire)
        elif not release.succeeded:
            unreleased += 1
        elif release.value[1]:
            holds.append((acquire, release))
            unreleased += may_be_rolled_back(history, release)
        else:
            disturbed = history.disturbed(acquire.client, acquire.start, release.end)
            require(disturbed, "a live holder lost its lease", acquire, release)
    for acquire, _ in holds:
        holders = [other for other, release in holds if other.ended <= acquire.ended < release.started]
        require(len(holders) <= configuration.permits, "too many clients held a permit", *holders)
    if history.free_permits is not None:
        lasting = unreleased if configuration.lease == ENDLESS_LEASE_S else 0
        require(history.free_permits >= configuration.permits - lasting, "a permit is leaked", history.free_permits)


def check_refusals(history):
    """An acquire fails only if other clients may hold every permit. This notices a leak before its lease expires."""
    releases, acquires = (
        {release.value[0]: release for release in history.of_kind("release")},
        history.of_kind("acquire"),
    )
    refusals = [acquire for acquire in acquires if acquire.succeeded and not acquire.value]

    def held_until(acquire):
        if release := releases.get(acquire.id):
            return release.ended if release.succeeded and release.value[1] else math.inf
        undone = isinstance(acquire.error, acquire.expected) and acquire.end - acquire.start < UNDO_WAIT_S
        return acquire.ended if undone else math.inf

    holds = [(acquire.started, held_until(acquire)) for acquire in acquires if acquire.value or not acquire.succeeded]
    for refusal in refusals:
        if not history.faults_during((*LOSSES, *STORAGE_FAILURES), 0.0, refusal.end):  # those may defeat a release
            holders = sum(started < refusal.ended and refusal.started < until for started, until in holds)
            require(holders >= history.configuration.permits, "a permit is leaked", refusal)


def _outcome_is_unknown(history, operation):
    """Return whether a call that did not return may still have consumed an item or a permit."""
    if operation.end == math.inf or may_be_rolled_back(history, operation):
        return True
    if operation.error and _losses_since(history, operation.start):
        return True
    slow_undo = operation.error and operation.end - operation.start >= UNDO_WAIT_S
    return bool(slow_undo and history.disturbed(operation.client, operation.end, math.inf))


def check_queue(history):
    """Every item that was put is consumed exactly once, or is still in the queue."""
    consumers, unknown, maybe_done = defaultdict(list), 0, set()
    for operation in history.of_kind("get", "take"):
        if operation.succeeded and operation.value is not None:
            consumers[operation.value].append(operation)
        elif operation.kind == "get":
            unknown += _outcome_is_unknown(history, operation)
        elif operation.end == math.inf or not isinstance(operation.error, Refused):
            maybe_done.add(operation.value)  # the block ended, but its completion was not acknowledged
    remaining, lost = Counter(history.remaining_items), []
    for put in history.of_kind("put"):
        certain = [each for each in consumers[put.id] if not may_be_rolled_back(history, each)]
        require(len(certain) + remaining[put.id] <= 1, "an item was delivered twice", put, *certain)
        accounted_for = consumers[put.id] or remaining[put.id] or put.id in maybe_done
        if put.succeeded and not accounted_for and not may_be_rolled_back(history, put):
            lost.append(put)
    require(len(lost) <= unknown, "a queue item is lost", *lost)


def check_expiry(history):
    """An actor with a ``ttl`` does not expire while a client that can reach it keeps calling it."""
    for expiry in history.of_kind("expired"):
        created, last_use = (history.operations[call] for call in expiry.value)
        lost = history.faults_during(LOSSES, created.start, expiry.end) and not history.configuration.stored
        idle = history.disturbed(expiry.client, last_use.start - TTL_S, expiry.end)
        require(lost or idle or may_be_rolled_back(history, created), "an actor in use expired", last_use, expiry)


def check_names(history):
    """Of the clients that create an actor under one name without ``get_if_exists``, at most one succeeds.

    After a loss, a further one may restore the same stored stand-alone actor. `check_durability` checks its entries.
    """
    creators = {}
    for create in history.of_kind("create"):
        if create.succeeded and not may_be_rolled_back(history, create):
            first = creators.setdefault(create.actors, create)
            (first_id, first_is_alone), (actor_id, is_alone) = first.value, create.value
            lost = history.faults_during(LOSSES, first.start, max(first.end, create.end))
            restored = history.configuration.stored and lost and actor_id == first_id and (is_alone or first_is_alone)
            require(first is create or restored, "two actors were created under one name", first, create)


def check_errors(history):
    """Only documented exceptions reach a caller."""
    for operation in history.operations:
        if (error := operation.error) is not None:
            documented = isinstance(error, operation.expected) or _is_explained_by_faults(history, operation)
            require(documented, f"{operation.kind} raised {type(error).__name__}", operation)


def is_forced_cancellation(history, operation, text, is_blocker):
    """Return whether ``accept_state`` or an eviction explains the text of a `CallCancelled`."""
    if "state diverged while the call waited" in text:
        accepts = history.of_kind("accept state")
        return any(each.actors == operation.actors and each.start <= operation.end for each in accepts)
    # A repair needs the state, and so does a resumed workflow whose blocking steps return too much to log.
    is_needed = "needs the actor's state" in text and (
        history.configuration.verified or history.configuration.has_steps
    )
    return is_blocker and (is_needed or "no snapshot" in text)


def _is_explained_by_faults(history, operation):
    error = operation.error

    def after(*kinds):
        return history.faults_during(kinds, 0.0, operation.end)

    deposed = any(operation.client in fault.clients for fault in after("take_over"))
    if deposed and isinstance(error, Moved | ActorDiedError | rayrdma.EnvironmentProblem):
        return True
    if type(error) is RuntimeError and operation.kind == "take":  # the item's lease has expired, or was never stored
        disturbed = history.disturbed(operation.client, operation.start, operation.end)
        return disturbed or may_be_rolled_back(history, operation)
    if reports_divergence(error) or "result was lost with the leader" in str(error):
        # The leader was lost with a call that awaited a follower's verification.
        return (
            history.configuration.verified
            and {"trial", "undeclared"} & {*history.configuration.sources}
            and after(*LEADER_LOSSES, "add_nodes")  # spreading restarts the leader
        )
    if isinstance(error, OwnedElsewhere):  # accepting a replay claims the actor, and so fences a concurrent restore
        accepts = history.of_kind("accept replay")
        if any(each.start <= operation.end and operation.start <= each.end for each in accepts):
            return True
    if isinstance(error, StateTooLarge | MoveFailed) and after(*SHORTAGES):
        return True
    if isinstance(error, rayrdma.CallCancelled):
        if "stopped polling" in str(error):
            return bool(history.faults_during(LEADER_LOSSES, operation.start - WAITER_RESTART_S, operation.end))
        return is_forced_cancellation(history, operation, str(error), operation.kind == "hash_and_wait")
    if isinstance(error, StateNotCopyable) or refuses_dropped_inputs(error):
        return names_a_blocker(error)
    if isinstance(error, rayrdma.UsageError) and "crashed its process twice" in str(error):
        # The framework cannot distinguish a kill during a call from a crash that the call has caused.
        return len(history.faults_during(("kill", "kill_client"), operation.start, operation.end)) >= 2
    if isinstance(error, rayrdma.UsageError):
        # A join freezes its actor at once, but faults can delay the end of the move until after the final audit.
        joined = [join.actors[0] for join in history.of_kind("join") if join.start <= operation.end]
        return operation.kind in TRANSACTIONS and bool({*operation.actors} & {*history.moved, *joined})
    if isinstance(error, ActorDiedError):
        restored = history.configuration.stored and after(*LOSSES)
        if operation.is_remote:  # nothing can retry behind an ObjectRef
            return restored
        return restored and operation.kind not in READS
    if type(error) is rayrdma.EnvironmentProblem and "was being created" in str(error) and after("lose_node"):
        return operation.kind in CREATIONS or history.configuration.stored  # any call may start a restore
    if operation.kind == "upgrade" and type(error) is rayrdma.EnvironmentProblem and after("kill", "crash", *LOSSES):
        return "nothing was upgraded" in str(error) or after(*STORAGE_FAILURES)  # the dry run could not finish
    if isinstance(error, NotRestored) and any("subprocess" in kill.target for kill in after("kill")):
        return True  # the process that replays the stored calls was killed
    return isinstance(error, rayrdma.EnvironmentProblem) and after(*STORAGE_FAILURES)


CHECKS = (
    *(check_errors, check_exactly_once, check_durability, check_strict_serializability, check_results),
    *(check_suspended_calls, check_clocks, check_random_values),
    *(check_messages, check_timers, check_watches, check_upgrades, check_findings, check_names),
    *(check_tokens, check_leases, check_refusals, check_queue, check_expiry, check_thread_order, check_log),
    check_latencies,
)
