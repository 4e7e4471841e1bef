"""Each check accepts a correct history and rejects one that breaks its guarantee."""

import math

import pytest
from ray.exceptions import ActorDiedError, GetTimeoutError
from ray.util.queue import Empty

import rayrdma
from rayrdma.testing.world.clock import START_OF_TIME_NS
from tests.simulation import checks
from tests.simulation.actors import BUSY_S, Refused
from tests.simulation.configuration import ENDLESS_LEASE_S, Configuration
from tests.simulation.history import Fault, History, Operation, Upgrade, Watch
from tests.simulation.recoveries import DIVERGENCE

START_S = START_OF_TIME_NS / 1e9


class Story(History):
    """A history that a test writes by hand. By default, operations take one second and do not overlap."""

    def __init__(self, **options):
        super().__init__(Configuration(**options), ledgers={"a": [], "b": []})

    def add(self, kind, actors="", at=None, client="c", **fields):
        number = len(self.operations)
        start, end = at or (2 * number, 2 * number + 1)
        operation = Operation(number, kind, client, client, tuple(actors), start, end, start, end, **fields)
        self.operations.append(operation)
        return operation

    def record(self, name, *entry):
        self.ledgers[name].append(entry)
        return self.head(name)

    def head(self, name):
        return checks.heads_of(self.ledgers[name])[-1]

    def write(self, actors="a", kind="write", entry=("call",), **fields):
        operation = self.add(kind, actors, **fields)
        operation.heads = {name: self.record(name, entry[0], operation.id, *entry[1:]) for name in actors}
        return operation

    def hold(self, token, start, end, kept=True, client="c"):
        acquire = self.add("acquire", at=(start - 0.1, start), value=token, client=client)
        self.add("release", at=(end, end + 0.1), value=(acquire.id, kept), client=client)

    def accepted(self):
        for check in checks.CHECKS:
            check(self)

    def rejected(self, signature):
        with pytest.raises(checks.Violation, match=signature):
            self.accepted()


def test_a_call_that_executed_twice():
    story = Story()
    story.write()
    story.accepted()
    story.record("a", "call", 0)
    story.rejected("executed twice")


def test_a_transaction_that_executed_in_part():
    story = Story()
    story.add("transaction", "ab", error=GetTimeoutError(), expected=(GetTimeoutError,))
    story.accepted()
    story.record("a", "call", 0)
    story.rejected("executed in part")
    story.record("b", "call", 0)
    story.accepted()


def test_a_failed_transaction_that_left_changes():
    story = Story()
    story.write("ab", "transaction", error=Refused(0, None), expected=(Refused,))
    story.rejected("not rolled back")


@pytest.mark.parametrize(("flush_seconds", "lost", "signature"), [(0, 1, "is lost"), (0.5, 2, "more than flush")])
def test_acknowledged_calls_that_are_lost(flush_seconds, lost, signature):
    story = Story(stored=True, flush_seconds=flush_seconds, faults=("power_loss",))
    story.write(), story.write()
    story.faults.append(Fault("power_loss", 3.1, 4))
    del story.ledgers["a"][3 - lost :]
    story.accepted()
    del story.ledgers["a"][2 - lost :]
    story.rejected(signature)


def test_a_timed_out_call_that_executed_after_the_next_one():
    story = Story()
    late = story.add("write", "a", error=GetTimeoutError(), expected=(GetTimeoutError,))
    story.write()
    story.record("a", "call", late.id)
    story.rejected("write overtook its earlier write")
    late.thread = "another"
    story.accepted()


def test_a_read_that_misses_an_acknowledged_call():
    story = Story()
    empty = story.head("a")
    story.write()
    read = story.add("read", "a", client="d", heads={"a": empty})
    story.rejected("not strictly serializable")
    read.kind = "stale read"
    story.accepted()


def test_transactions_that_two_actors_order_differently():
    story = Story()
    first, second = (story.write("ab", "transaction", at=(n, 10 + n), client=str(n)) for n in range(2))
    story.accepted()
    story.ledgers["b"].clear()
    second.heads["b"], first.heads["b"] = story.record("b", "call", 1), story.record("b", "call", 0)
    story.rejected("not strictly serializable")


@pytest.mark.parametrize(
    ("deliveries", "callbacks", "signature"),
    [
        ([0, 1], [0, 1], None),
        ([0], [0], "not received exactly once"),
        ([0, 1, 1], [0, 1], "not received exactly once"),
        ([1, 0], [0, 1], "out of order"),
        ([0, 1], [0, 0, 1], "did not get the result once"),
        ([0, 1, 2], [0, 1], "never sent"),
    ],
)
def test_messages(deliveries, callbacks, signature):
    story = Story()
    story.write(entry=("sent", "b", False)), story.write(entry=("sent", "b", False))
    results = {call: story.record("b", "received", call) for call in deliveries}
    for call in callbacks:
        story.record("a", "confirmed", call, results[call])
    story.rejected(signature) if signature else story.accepted()


@pytest.mark.parametrize("committed", [True, False])
def test_a_message_from_an_execution_that_was_not_committed(committed):
    story = Story()
    head = story.write(entry=("sent", "b", False)).heads["a"]
    story.record("a", "confirmed", 0, story.record("b", "received", 0, head if committed else (1, 0)))
    story.accepted() if committed else story.rejected("carried a state that never existed")


def test_a_finding_about_a_deterministic_method():
    story = Story()
    story.unrepeatable |= {"Ledger.append_effect", "Ledger.append or Ledger.append_undeclared"}
    story.accepted()
    story.unrepeatable.add("Ledger.append_drawn")
    story.rejected("a deterministic method was found")


@pytest.mark.parametrize(("verified", "fault"), [((), "kill"), (("a",), "slow_disk"), (("a",), "kill")])
def test_a_divergence_needs_a_call_that_awaited_verification_and_a_lost_leader(verified, fault):
    story = Story(sources=("undeclared",), verified=verified)
    story.faults.append(Fault(fault, 0.0, 0.0))
    story.add("write", "a", error=rayrdma.StateDiverged())
    story.accepted() if verified and fault == "kill" else story.rejected("raised StateDiverged")


@pytest.mark.parametrize(
    ("kind", "events", "signature"),
    [
        ("scheduled", [110.0, False], None),
        ("scheduled", [True], None),
        ("scheduled", [], "did not fire exactly once"),
        ("scheduled", [110.0, 111.0], "did not fire exactly once"),
        ("scheduled", [109.0], "fired early"),
        ("scheduled", [True, 110.0], "after it was cancelled"),
        ("scheduled", [False, 110.0], "could not be cancelled"),
        ("repeating", [110.0, 125.0, True], None),
        ("repeating", [110.0], "stopped by itself"),
        ("repeating", [110.0, 111.0, True], "fired early"),
        ("repeating", [False, 110.0, 120.0], "after it was cancelled"),
    ],
)
def test_timers(kind, events, signature):
    story = Story()
    story.write(entry=(kind, 100.0, 10.0, 1) if kind == "scheduled" else (kind, 100.0, 10.0))
    for event in events:
        story.record("a", "cancelled" if isinstance(event, bool) else "fired", 0, 0, event)
    story.rejected(signature) if signature else story.accepted()


def test_a_timer_must_not_fail_when_shared_memory_is_full():
    story = Story()
    story.write(entry=("scheduled", 100.0, 10.0, 1))
    story.faults.append(Fault("full_shared_memory", 5, 15))
    story.failed_messages["a"] = ["fire: the state would take 9 bytes, but the limit is 8"]
    story.rejected("timer or callback failed")


def test_a_timer_that_followed_a_jump_of_the_clock():
    story = Story()
    story.write(entry=("scheduled", 100.0, 10.0, 1))
    story.add("read", "a", heads={"a": story.record("a", "fired", 0, 0, 3700.0)})
    story.rejected("early in elapsed time")


@pytest.mark.parametrize(
    ("nodes", "jump", "fired_at", "is_accepted"),
    [(3, "-3600 s", 8.5, True), (3, "-3600 s", 8.0, False), (3, "+3600 s", 8.5, False), (1, "-3600 s", 8.5, False)],
)
def test_a_timer_after_a_failover_from_a_leader_whose_clock_was_set_back(nodes, jump, fired_at, is_accepted):
    story = Story(nodes=nodes)
    story.faults += Fault("clock", 0, 0, jump), Fault("kill", 8, 8)
    story.write(entry=("scheduled", 100.0, 10.0, 1))
    story.add("read", "a", at=(2, fired_at), heads={"a": story.record("a", "fired", 0, 0, 110.0)})
    story.accepted() if is_accepted else story.rejected("early in elapsed time")


def test_a_watch_that_missed_the_latest_value():
    story = Story()
    story.watches.append(watch := Watch("c", "a", story.head("a")))
    story.write()
    story.rejected("did not end on the latest value")
    watch.heads.append(story.head("a"))
    story.accepted()


def test_an_upgrade_without_effect():
    story = Story()
    story.add("upgrade", "a", value=Upgrade(0, 1, running=0))
    story.rejected("had no effect")


def test_two_creations_of_one_name():
    story = Story()
    story.add("create", "a", value=("id", True))
    story.accepted()
    story.add("create", "a", value=("id", True))
    story.rejected("under one name")


def test_a_creation_that_restores_a_lost_actor():
    story = Story(stored=True)
    first, second = (story.add("create", "a", value=("id", True)) for _ in range(2))
    story.rejected("under one name")
    story.faults.append(Fault("power_loss", 1.5, 1.5))
    story.accepted()
    second.value = "another id", True
    story.rejected("under one name")
    first.value = second.value = "id", False
    story.rejected("under one name")


def test_a_token_that_does_not_rise():
    story = Story()
    story.hold(7, 1, 2), story.hold(6, 3, 4)
    story.rejected("did not rise")


@pytest.mark.parametrize("permits", [1, 2])
def test_two_holders_at_once(permits):
    story = Story(permits=permits)
    story.hold(1, 1, 4), story.hold(2, 2, 3)
    story.rejected("too many clients") if permits == 1 else story.accepted()


def test_only_a_disturbed_holder_may_lose_its_lease():
    story = Story()
    story.hold(1, 1, 6, kept=False)
    story.faults.append(Fault("pause", 2, 5))
    story.rejected("lost its lease")
    story.faults.append(Fault("pause_client", 2, 5, clients=("c",)))
    story.accepted()


def test_only_a_killed_client_may_keep_a_permit():
    story = Story(lease=ENDLESS_LEASE_S)
    story.free_permits = 0
    story.add("acquire", error=KeyboardInterrupt(), expected=(KeyboardInterrupt,))
    story.rejected("leaked")
    story.add("acquire", at=(2, math.inf))
    story.accepted()


def test_an_acquire_fails_only_while_the_permit_may_be_held():
    story = Story()
    story.hold(1, 1, 3)
    story.add("acquire", at=(2, 2.5), value=0)
    story.add("acquire", at=(4, 5), error=KeyboardInterrupt(), expected=(KeyboardInterrupt,))
    story.add("acquire", at=(4.5, 6), value=0)
    story.accepted()
    story.add("acquire", at=(7, 8), value=0)
    story.rejected("leaked")
    story.add("acquire", at=(6, math.inf))
    story.accepted()


def test_only_a_killed_get_may_lose_an_item():
    story = Story()
    story.add("put")
    story.add("get", error=Empty(), expected=(Empty,))
    story.add("take", at=(4, math.inf))
    story.rejected("item is lost")
    story.add("get", at=(6, math.inf))
    story.accepted()


def test_only_a_disturbed_worker_may_lose_the_lease_of_its_item():
    story = Story()
    story.add("take", at=(1, 6), error=RuntimeError())
    story.faults.append(Fault("pause", 2, 5))
    story.rejected("take raised RuntimeError")
    story.faults.append(Fault("pause_client", 2, 5, clients=("c",)))
    story.accepted()


def test_an_item_that_is_delivered_twice():
    story = Story()
    story.add("put"), story.add("get", value=0)
    story.accepted()
    story.remaining_items.append(0)
    story.rejected("delivered twice")


def test_an_actor_in_use_that_expired():
    story = Story()
    story.add("rent"), story.add("expired", value=(0, 0))
    story.rejected("in use expired")
    story.faults.append(Fault("partition", 1, 2, clients=("c",)))
    story.accepted()


@pytest.mark.parametrize(
    ("error", "fault"), [(ActorDiedError(), "lose_node"), (rayrdma.EnvironmentProblem("full"), "full_disk")]
)
def test_an_error_needs_a_fault_that_explains_it(error, fault):
    story = Story(stored=True)
    story.add("write", "a", error=error)
    story.faults.append(Fault("kill", 0, 0))
    story.rejected("write raised")
    story.faults.append(Fault(fault, 0, 0))
    story.accepted()


@pytest.mark.parametrize(
    ("endings", "violation"),
    [([("resumed", 1), ("gave up",)], "ended twice"), ([("resumed", 2)], "lost a variable"), ([], "never ended")],
)
def test_a_suspended_call_ends_once_with_its_variables(endings, violation):
    story = Story()
    story.write(kind="append_and_wait")
    for kind, *details in endings:
        story.record("a", kind, 0, *details)
    story.rejected(violation)
    story.ledgers["a"][1:] = [("resumed", 0, 1)]
    story.accepted()


@pytest.mark.parametrize("accepted", ["a", "b"])
def test_only_accepting_the_same_actor_explains_a_cancellation_after_a_divergence(accepted):
    story = Story()
    story.add("accept state", accepted)
    story.add("hang", "a", error=rayrdma.CallCancelled("the actor's state diverged while the call waited"))
    if accepted == "a":
        story.accepted()
    else:
        story.rejected("raised CallCancelled")


def test_no_shortage_explains_a_cancellation_at_the_size_limit():
    story = Story()
    story.add("hang", "a", error=rayrdma.CallCancelled("it was cancelled, because the state would take 9 bytes"))
    story.record("a", "gave up", 0)
    story.faults.append(Fault("full_shared_memory", 0, 15))
    story.rejected("raised CallCancelled")


def test_only_two_kills_during_a_call_explain_its_refusal_as_fatal():
    story = Story()
    story.add("write", "a", at=(1, 4), error=rayrdma.UsageError("it crashed its process twice"))
    story.faults += [Fault("kill", 0, 0), Fault("kill", 2, 2)]
    story.rejected("write raised")
    story.faults.append(Fault("kill", 3, 3))
    story.accepted()


@pytest.mark.parametrize(("kind", "stored"), [("create", False), ("read", True)])
def test_a_lost_node_fails_only_a_creation_or_a_restore_that_names_it(kind, stored):
    story = Story(stored=stored)
    story.faults.append(Fault("lose_node", 0))
    story.add(kind, "a", error=rayrdma.EnvironmentProblem("node 1 was lost while 'a' was being created; try again"))
    story.accepted()
    story.add(kind, "a", error=rayrdma.EnvironmentProblem("a port cannot be reached"))
    story.rejected(f"{kind} raised")


def test_only_a_remote_read_may_fail_during_a_restore():
    story = Story(stored=True)
    read = story.add("read", "a", error=ActorDiedError())
    story.faults.append(Fault("lose_node", 0))
    story.rejected("read raised")
    read.is_remote = True
    story.accepted()


def test_a_call_that_got_the_result_of_another():
    story = Story()
    first, second = (story.write(at=(n, 10 + n), client=str(n)) for n in range(2))
    story.accepted()
    second.heads = first.heads
    story.rejected("another's result")


@pytest.mark.parametrize(
    ("times", "faults", "signature"),
    [
        ((0.5, 2.5), (), None),
        ((0.5, 3.5), (), "not the time of the call"),
        ((0.5, 3.5), ("clock",), None),
        ((0.5, 0.4), ("clock",), "went backwards"),
    ],
)
def test_log_time(times, faults, signature):
    story = Story(faults=faults)
    for seconds in times:
        story.write(entry=("call", START_S + seconds))
    story.rejected(signature) if signature else story.accepted()


@pytest.mark.parametrize(
    ("computed", "slept", "signature"),
    [(BUSY_S, BUSY_S, None), (0, BUSY_S, "stood still"), (BUSY_S, 0, "ignored its sleep")],
)
def test_the_clock_within_a_method(computed, slept, signature):
    story, started = Story(), START_S + 0.5
    story.record("a", "value", 0, "timed", (started, started + computed, started + computed + slept))
    story.write()
    story.rejected(signature) if signature else story.accepted()


def test_a_random_value_that_repeats():
    story = Story()
    for values in ("an id", 0.1), ("another id", 0.2):
        story.record("a", "value", story.write().id, "drawn", (START_S, *values))
    story.accepted()
    story.record("b", "value", story.write().id, "drawn", (START_S, "an id", 0.3))
    story.rejected("the same random value")


@pytest.mark.parametrize(("sources", "is_explained"), [(("drawn", "declared"), False), (("undeclared",), True)])
def test_a_replica_that_differs(sources, is_explained):
    story = Story(sources=sources)
    story.recoveries[DIVERGENCE] += 1
    story.accepted() if is_explained else story.rejected("differ on a replica")


def test_a_programming_error_in_a_background_job():
    story = Story()
    story.logged.append("checkpoint failed: OSError: no space left on device")
    story.accepted()
    story.logged.append("checkpoint failed: KeyError: 7")
    story.rejected("logged KeyError")


def test_a_call_that_waits_for_a_retry():
    story = Story()
    story.latencies["a read"] = 0.01
    story.accepted()
    story.latencies["a write"] = 0.2
    story.rejected("a write is slow")


@pytest.mark.parametrize(("copies", "version", "signature"), [(0, 2, "lost"), (2, 2, "added"), (1, 1, "changed the")])
def test_a_restart_that_changes_the_state(copies, version, signature):
    story = Story()
    story.write()
    story.versions["a"] = 2
    story.after_restart["a"] = [*story.ledgers["a"], ("gave up", 0)], 2
    checks.check_restart(story)
    story.after_restart["a"] = copies * story.ledgers["a"], version
    with pytest.raises(checks.Violation, match=f"a restart {signature}"):
        checks.check_restart(story)


def test_a_replica_that_fails_without_a_cause():
    story = Story()
    story.logged.append("manager logs: replica failed: a memory is full")
    story.rejected("failed without a cause")
    story.faults.append(Fault("full_shared_memory", 1, 2))
    story.accepted()
