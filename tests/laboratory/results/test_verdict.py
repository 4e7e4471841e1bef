"""A verdict has a cause, and its reason says only what is true of the run."""

import json
from dataclasses import replace

import pytest
from rich.console import Console

from rayrdma import (
    After,
    ClockSkew,
    Crash,
    Experiment,
    LostCompletion,
    Protocol,
    Record,
    Restart,
    RunConfig,
    ScalingConfig,
)
from rayrdma.laboratory.checks.observation import Holdup
from rayrdma.laboratory.results.recording import Recording
from rayrdma.laboratory.results.result import Cause, Result
from rayrdma.laboratory.results.terminal import show_result
from rayrdma.laboratory.simulator.engine import simulate

LOSS = "node1 has lost m1"


class Never(Record, frozen=True):
    pass


def acting(*actions, **attributes):
    """Return a protocol in which each process takes the action at its position, or else the last one."""

    class Acting(Protocol):
        name = "acting"
        messages = (Never,)
        needs_memories = elects = False

        async def propose(self, value):
            await self.process.sleep(2)
            match actions[min(self.process.id, len(actions) - 1)]:
                case "decide":
                    self.process.decide("v0")
                case "differ":
                    self.process.decide(value)
                case "slots":
                    self.process.decide("a", slot=2)
                    self.process.decide("b", slot=7)
                case "settle":
                    self.settled = True
                case "wait":
                    await self.process.receive(Never)

    return type("Acting", (Acting,), attributes)


def judged(protocol, faults=(), **changes):
    """Return the result of a simulated round whose observation has been changed into that of a live one."""
    scenario = Experiment(protocol, faults=faults).scenario()
    with Recording(scenario, "ray", None) as recording:
        recording.add(replace(next(simulate(scenario)).observation, live=True, **changes))
    return recording.result()


def summary(result):
    console = Console(width=200)
    with console.capture() as captured:
        show_result(console, result)
    return [" ".join(line.split()) for line in captured.get().splitlines()]


@pytest.mark.parametrize(
    ("protocol", "faults", "verdict", "cause", "reason"),
    [
        (acting("decide"), [], "decided", "decided", "3 of 3 processes decided 'v0'"),
        (acting("decide"), [Restart(0, 3)], "decided", "decided", "3 of 3 processes decided 'v0'"),
        (acting("return", decides=False), [], "done", "completed", "every live process completed its work"),
        (acting("return", "decide"), [], "blocked", "waiting", "p0 returned without a decision"),
        (acting("settle"), [], "blocked", "all-settled", "every live process settled without a decision"),
        (
            acting("settle"),
            [Restart(id, 1) for id in range(3)],
            "blocked",
            "all-settled",
            "every live process settled without a decision",
        ),
        (acting("decide"), [Crash(id) for id in range(3)], "blocked", "all-crashed", "no process is left to decide"),
        (acting("slots", problem=()), [], "decided", "decided", "2 slots were decided"),
    ],
)
def test_the_reason_is_rendered_from_the_cause(protocol, faults, verdict, cause, reason):
    result = Experiment(protocol, faults=faults).run()
    assert (result.verdict, result.cause, result.reason) == (verdict, cause, reason)
    assert json.loads(result.json())["cause"] == cause


def test_a_run_that_is_cut_short_has_that_cause():
    result = Experiment("paxos", run=RunConfig(max_events=2)).run()
    assert (result.verdict, result.cause) == ("unknown", "event-limit")


@pytest.mark.parametrize(
    ("protocol", "fault", "code"),
    [
        ("disk-paxos", LostCompletion(0, 1, After("write", 1)), 0),
        ("disk-paxos", LostCompletion(0, 1, After("swap", 1)), 2),
        (acting("decide"), ClockSkew(0, 2, 10), 0),
        ("paxos", ClockSkew(2, 2, 10), 2),
    ],
)
def test_a_fault_that_never_strikes_is_no_success(protocol, fault, code):
    result = Experiment(protocol, faults=[fault]).run()
    assert (result.verdict, result.never_struck, result.exit_code) == ("decided", [str(fault)] if code else [], code)


def test_the_reference_names_every_cause():
    assert all(f"``{cause}``" in Result.__doc__ for cause in Cause)


def test_those_that_settled_beside_a_decision_are_named_unless_they_are_clients():
    result = Experiment(acting("decide", "settle", "decide", "settle", clients=1, problem=())).run()
    assert result.reason == "2 of 4 processes decided 'v0'; p1 settled without a decision"
    assert "undecided p1 settled without a decision" in summary(result)


def test_the_summary_names_the_absent_processes_whatever_their_reasons_say():
    result = judged(acting("decide", "wait"), undecided={}, absent={1: "was cut off", 2: "is on the 'far' node"})
    assert "undecided p1 was cut off; p2 is on the 'far' node" in summary(result)


def test_clients_do_not_make_a_node_indispensable():
    service = acting("settle", clients=6, decides=False, problem=())
    assert Experiment(service, scaling=ScalingConfig(3, machines=3)).run().needed == []
    assert Experiment(service, scaling=ScalingConfig(3, machines=2)).run().needed == ["node0"]


def test_a_violation_outlives_a_later_failure(tmp_path):
    def interrupt(done, total):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        Experiment(acting("differ"), run=RunConfig(storage=tmp_path)).run(interrupt)
    assert json.loads((tmp_path / "acting/latest/result.json").read_text())["verdict"] == "violated"


def test_a_log_answers_only_the_clients_that_are_left():
    assert Experiment("replicated-log").run().reason.endswith("and every request was answered")
    reason = Experiment("replicated-log", faults=[Crash(4, at=3)]).run().reason
    assert reason.endswith("and every request of the remaining clients was answered")


@pytest.mark.parametrize(
    ("protocol", "changes", "verdict", "cause"),
    [
        (acting("wait"), {}, "unknown", "lost"),
        (acting("wait"), {"holdup": Holdup.SLOW_ACTOR}, "unknown", "lost"),
        (acting("wait"), {"undecided": {}}, "unknown", "lost"),
        (acting("settle"), {}, "unknown", "lost"),
        (acting("return", decides=False), {"finished": frozenset()}, "unknown", "lost"),
        (acting("return", decides=False), {}, "done", "completed"),
        (acting("decide"), {}, "decided", "decided"),
        (acting("differ"), {}, "violated", "violation"),
    ],
)
def test_an_accident_is_never_the_behaviour_of_the_protocol(protocol, changes, verdict, cause):
    result = judged(protocol, losses=[LOSS], **changes)
    assert (result.verdict, result.cause, result.losses) == (verdict, cause, [LOSS])
    assert result.reason.startswith(LOSS) == (cause == "lost")
    assert f"losses {LOSS}" in summary(result)


@pytest.mark.parametrize("holdup", Holdup)
def test_a_round_that_had_not_come_to_rest_is_not_blocked(holdup):
    result = judged(acting("decide", "wait"), holdup=holdup, undecided={}, late={1: "a timer"})
    assert (result.verdict, result.cause.name) == ("unknown", holdup.name)
    assert "; p1 waits for" in result.reason
    assert judged(acting("differ"), holdup=holdup).verdict == "violated"
