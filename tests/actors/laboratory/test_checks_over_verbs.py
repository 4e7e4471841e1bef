"""Over verbs, no memory numbers its operations. These tests need no device."""

from types import SimpleNamespace

from rayrdma import Experiment
from rayrdma.actors.laboratory.coordinator_actor import CoordinatorHost
from rayrdma.actors.laboratory.memory_backends import choose_memory_transport
from rayrdma.actors.laboratory.observing import RoundRecord, observe
from rayrdma.actors.laboratory.reports import InstanceReport
from rayrdma.actors.laboratory.wiring import Wiring
from rayrdma.laboratory.results.recording import Recording
from tests.laboratory.checks.cases import SpinLock


def test_own_checks_keep_auto_from_choosing_verbs():
    actor = SimpleNamespace(host="here", no_device="")
    choices = ("auto", False), ("auto", True), ("verbs", True)
    chosen = [choose_memory_transport(wanted, actor, [actor], "here", False, own) for wanted, own in choices]
    assert chosen == ["verbs", "shm", "verbs"]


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
