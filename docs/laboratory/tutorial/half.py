"""A broken m&m Paxos that accepts responses from only half of the memories."""

from __future__ import annotations

from rayrdma.protocols.mm_paxos import Answers, MMPaxos


class Half(MMPaxos):
    """A process whose quorums need not intersect."""

    name = "half"
    checks = ()  # drop the inherited invariants, so that only a disagreement is reported

    def enough(self, answers: Answers) -> bool:
        return 2 * len({acceptor for _, acceptor in answers}) >= self.process.n  # change >= to >, and run again
