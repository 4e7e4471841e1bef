"""A result says of every check whether it held, was violated or did not run, and a problem defines the checks."""

from dataclasses import replace

import pytest

from rayrdma import (
    Byzantine,
    Crash,
    Experiment,
    Protocol,
    ProtocolError,
    RunConfig,
    UsageError,
    Violation,
    atomic_commit,
    k_set_agreement,
    reliable_broadcast,
    replay,
    sometimes,
)
from rayrdma.events import Noted
from rayrdma.laboratory.checks.locate import locate_violation
from rayrdma.laboratory.checks.registry import demands_trace, run_checks
from rayrdma.laboratory.inputs import event_limit
from rayrdma.laboratory.inputs.reference import resolve
from rayrdma.laboratory.results.verdict import judge
from rayrdma.laboratory.simulator.engine import simulate
from tests.cli.command import Command
from tests.laboratory.checks.cases import PROBLEMS, NoLock, SpinLock, cases, names_with, one_holder


def deciding(decide, **attributes):
    """Return a protocol in which each process decides ``decide(id, input)`` at once, or waits if that is None."""

    async def propose(self, value):
        if (decision := decide(self.process.id, value)) is None:
            await self.process.event()
        self.process.decide(decision)

    members = {"name": "deciding", "needs_memories": False, "elects": False, "propose": propose}
    return type("Deciding", (Protocol,), members | attributes)


def observed(protocol):
    return next(simulate(Experiment(protocol).scenario())).observation


@pytest.mark.parametrize("case", cases(), ids=str)
def test_the_verdict_of_a_case_does_not_depend_on_the_schedule(case):
    assert {case.run("sim", seed).verdict for seed in range(4)} == {case.verdict}


def test_no_output_counts_a_check_that_did_not_run(capsys, tmp_path):
    options = "run", "paxos", "--byzantine", "p1:silent", "--out", tmp_path
    output = Command(capsys)(*options).output
    assert "9 held, 5 not run" in output
    assert "4 checks: paxos assumes that no process is Byzantine" in output
    result = Command(capsys)(*options, "--json").json
    assert result["checks"] == [each["name"] for each in result["check_results"] if each["status"] == "held"]
    assert "validity" not in result["checks"]
    assert all(each["reason"] for each in result["check_results"] if each["status"] == "not run")


def test_a_check_that_reads_what_a_run_lacks_makes_the_verdict_unknown_even_if_it_hides_errors():
    def careless(observation):
        try:
            return one_holder(observation)
        except Exception:
            return None

    def modest(observation):
        return None if observation.n == 3 else Violation("modest", "")

    protocol = type("Careless", (SpinLock,), {"checks": (modest, careless)})
    lacking = replace(observed(protocol), trace=None, unknown={"trace": "it is lost"})
    *_, first, second = checked = run_checks(lacking)
    assert (first.status, second.status) == ("held", "not run")
    assert judge(lacking, checked, True) == ("check-not-run", "the check careless could not run: it is lost")


@pytest.mark.parametrize("error", [KeyError("x"), SystemExit(0)])
def test_a_check_that_raises_is_named(error):
    def raising(observation):
        raise error

    with pytest.raises(ProtocolError, match="the check raising of deciding raised"):
        Experiment(deciding(lambda id, value: "v0", problem=(raising,))).run()


def test_a_violation_is_located_at_the_event_that_completes_it():
    observation = observed(NoLock)
    entries = [position for position, event in enumerate(observation.trace) if isinstance(event, Noted)]
    assert locate_violation(one_holder, observation) == entries[1]
    assert locate_violation(lambda _: Violation("never", ""), observation) == len(observation.trace) - 1


def test_an_empty_problem_allows_any_decisions_and_an_empty_list_of_checks_does_not():
    assert Experiment(deciding(lambda id, value: id, problem=())).run().verdict == "decided"
    assert names_with(Experiment(deciding(lambda id, value: id, checks=())).run(), "violated") == {
        "agreement",
        "validity",
    }


def test_only_checks_that_may_read_the_trace_turn_it_on():
    problems = Protocol.problem, (), k_set_agreement(2), reliable_broadcast(), atomic_commit(), (one_holder,)
    assert [demands_trace(deciding(max, problem=each)) for each in problems] == [False] * 4 + [True] * 2


@pytest.mark.parametrize(
    ("problem", "inputs", "decide", "violated"),
    [
        (k_set_agreement(2), "abc", lambda id, value: "ab"[id % 2], set()),
        (k_set_agreement(2), "abc", lambda id, value: value, {"k agreement"}),
        (k_set_agreement(2), "abc", lambda id, value: "z", {"validity"}),
        (atomic_commit(), ["yes"] * 3, lambda id, value: "commit", set()),
        (atomic_commit(), ["yes", "no", "yes"], lambda id, value: "abort", set()),
        (atomic_commit(), [1, 0, 1], lambda id, value: "commit", {"commit validity"}),
        (atomic_commit(), [1, 0, 1], lambda id, value: "maybe", {"commit validity"}),
        (atomic_commit(), [1, 1, 1], lambda id, value: "abort", {"abort validity"}),
        (reliable_broadcast(1), "abc", lambda id, value: "b", set()),
        (reliable_broadcast(1), "abc", lambda id, value: "a", {"no creation"}),
    ],
)
def test_each_check_of_a_problem_can_fail(problem, inputs, decide, violated):
    assert names_with(Experiment(deciding(decide, problem=problem), list(inputs)).run(), "violated") == violated


@pytest.mark.parametrize(
    ("deciders", "faults", "verdict"),
    [
        ((), [], "blocked"),
        ((), [Crash(process=0)], "done"),
        ((), [Byzantine(0, "silent")], "done"),
        ((1,), [Crash(process=0)], "blocked"),
        ((1, 2), [Crash(process=0)], "decided"),
    ],
)
def test_a_broadcast_must_reach_all_if_its_sender_is_correct_or_one_has_delivered(deciders, faults, verdict):
    protocol = deciding(lambda id, value: "v0" if id in deciders else None, problem=reliable_broadcast())
    assert Experiment(protocol, faults=faults).run().verdict == verdict


@pytest.mark.parametrize(
    ("mistake", "text"),
    [
        (lambda: k_set_agreement(0), "an integer of at least 1"),
        (lambda: sometimes(True), "use it as a decorator"),
        (lambda: Experiment(deciding(max, problem=atomic_commit)).run(), "problem is not a tuple"),
        (lambda: Experiment(deciding(lambda *_: "abort", problem=atomic_commit())).run(), "'v0' is not a vote"),
        (lambda: Experiment(deciding(lambda *_: 1, problem=reliable_broadcast(3))).run(), "p3 does not exist"),
        (lambda: Experiment("paxos", run=RunConfig(max_events=0)).run(), "use a positive integer"),
        (lambda: Experiment("paxos", run=RunConfig(max_events=10**15)).run(), "are free; use --max-events"),
    ],
)
def test_a_mistake_is_refused_with_its_remedy(mistake, text):
    with pytest.raises(UsageError, match=text):
        mistake()


def test_an_abort_needs_no_suspicion_if_a_memory_has_crashed():
    protocol = deciding(lambda id, value: "abort", problem=atomic_commit(), needs_memories=True)
    assert Experiment(protocol, [1, 1], faults=[Crash(memory=0)]).run().verdict == "decided"


def test_a_decision_is_kept_as_it_was_made():
    async def propose(self, value):
        decision = [value]
        self.process.decide(decision)
        decision.clear()

    assert Experiment(deciding(max, problem=(), propose=propose)).run().decisions["p1"] == ["v1"]


def test_a_state_that_only_a_search_demands_changes_no_verdict_of_a_run():
    protocol = resolve(f"{PROBLEMS}/commit.py:SwapCommit")
    aborted, committed = (Experiment(protocol, votes).run() for votes in ([1, 0], [1, 1]))
    assert (aborted.verdict, committed.verdict) == ("decided", "decided")
    assert "commits" in names_with(aborted, "not run") & names_with(committed, "held")


def test_a_run_ends_at_the_limit_that_is_set_and_so_does_its_replay(tmp_path):
    result = Experiment("paxos", run=RunConfig(max_events=3, storage=tmp_path)).run()
    assert (result.verdict, result.exit_code) == ("unknown", 2)
    assert "--max-events" in result.reason
    assert replay(f"{result.folder}/replay.json").verdict == "unknown"


def test_the_default_limit_grows_with_the_system_as_far_as_the_ram_allows(monkeypatch):
    monkeypatch.setattr(event_limit, "bytes_available", lambda: 10**10)
    assert [event_limit.default_event_limit(n, n) for n in (3, 300, 1000)] == [10**6, 3_600_000, 10**7]
