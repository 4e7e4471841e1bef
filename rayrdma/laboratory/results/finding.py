"""Records a finding (a schedule with which the explorer broke a check) as an ordinary run, with its own run folder."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.laboratory.simulator.explore.case import PROTOCOL_ERROR_CHECK
from rayrdma.laboratory.simulator.explore.hunt import Finding

from .recording import Recording
from .result import Result


def record_finding(finding: Finding, storage: Path | str | None) -> Result | None:
    """Rerun a finding's schedule, write its run folder under ``storage``, and return the result.

    Return None if the finding is an error in the protocol's code, because such a run has no result.
    """
    if any(violation.check == PROTOCOL_ERROR_CHECK for violation in finding.wrong):
        return None
    scenario = replace(finding.case.scenario, trace=True)  # also draw the diagram
    with Recording(scenario, "sim", storage) as recording:
        for simulated in simulate(scenario, [finding.case.record(finding.choices)]):
            recording.add_simulated(simulated)
    return recording.result()
