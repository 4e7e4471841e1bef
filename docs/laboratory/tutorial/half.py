"""m&m Paxos that is content with half of the memories."""

from __future__ import annotations

from rayrdma.protocols.mm_paxos import Answers, MMPaxos


class Half(MMPaxos):
    """One process of it."""

    name = "half"
    checks = ()  # all that shall count here is whether two decide differently

    def enough(self, answers: Answers) -> bool:
        return 2 * len({acceptor for _, acceptor in answers}) >= self.process.n  # change >= to >, and look again
