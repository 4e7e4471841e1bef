"""Protocols for machines that are busy: Cheap Quorum waits for minutes before it panics, and so on."""

from __future__ import annotations

from rayrdma.protocols import CheapQuorum, FastAndRobust, MMPaxos, MMPaxosLinear

PATIENCE = 300_000.0
"""In milliseconds."""


class PatientCheapQuorum(CheapQuorum):
    patience = PATIENCE


class PatientFastAndRobust(FastAndRobust):
    patience = PATIENCE


class PatientMMPaxos(MMPaxos):
    patience = PATIENCE


class PatientMMPaxosLinear(MMPaxosLinear):
    patience = PATIENCE


PATIENT = {
    CheapQuorum: PatientCheapQuorum,
    FastAndRobust: PatientFastAndRobust,
    MMPaxos: PatientMMPaxos,
    MMPaxosLinear: PatientMMPaxosLinear,
}
