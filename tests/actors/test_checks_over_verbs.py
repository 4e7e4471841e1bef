"""Over verbs, no memory numbers its operations. These tests need no device."""

from types import SimpleNamespace

from rayrdma import Experiment, ScalingConfig
from rayrdma.actors.coordinator_actor import CoordinatorHost
from rayrdma.actors.observing import RoundRecord, observe
from rayrdma.actors.reports import InstanceReport
from rayrdma.actors.transport_plan import _why_avoid_verbs
from rayrdma.actors.wiring import Wiring
from rayrdma.laboratory.results.recording import Recording
from tests.laboratory.checks.cases import SpinLock


def test_own_checks_keep_auto_from_choosing_verbs():
    assert _why_avoid_verbs(Experiment(SpinLock).scenario()) == "the protocol's checks need a trace"


def test_auto_avoids_verbs_for_more_processes_than_a_memory_supports():
    scenarios = (Experiment("disk-paxos", scaling=ScalingConfig(n)).scenario() for n in (256, 257))
    assert [*map(_why_avoid_verbs, scenarios)] == ["", "more than 256 processes reach one memory"]


def test_the_result_says_that_the_order_is_unknown():
    scenario = Experiment(SpinLock).scenario()
    participants = SimpleNamespace(uses_verbs=True)
    coordinator = SimpleNamespace(_round=object(), _wiring=Wiring.of(scenario), _participants=participants)
    _, why_no_trace = CoordinatorHost._collect_traces(coordinator, [])
    reports = [InstanceReport(id, has_returned=True, has_finished=True) for id in range(3)]
    recording = Recording(scenario, "ray", None)
    recording.add(observe(scenario, RoundRecord(reports, why_no_trace=why_no_trace)))
    assert recording.judgement.verdict == "unknown"
    assert recording.judgement.reason.startswith("the check one_holder could not run: over verbs, the order of the")
