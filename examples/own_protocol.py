"""A custom protocol in one file: consensus by a single compare-and-swap, RDMA's atomic operation.

    rayrdma run examples/own_protocol.py:CompareAndSwap --inputs red,green,blue
    python examples/own_protocol.py

The protocol decides in 2 delays, without a leader or messages, and tolerates the crash of all processes but one. In
exchange, it depends on a single memory. A protocol that only reads and writes cannot be this fast unless it changes
permissions (P19, section 6); compare-and-swap is stronger than both operations.
"""

from rayrdma import (
    Crash,
    Experiment,
    Failures,
    Observation,
    Protocol,
    Region,
    RunConfig,
    ScalingConfig,
    Value,
    Violation,
    everyone,
)
from rayrdma.events import TookEffect

WORD = "word"


def first_swap_decides(observation: Observation) -> Violation | None:
    """Check that every decision is the value of the first swap. Both engines call this after every round."""
    swaps = [event for event in observation.trace or () if isinstance(event, TookEffect)]
    for decided in observation.decisions:
        _, first = swaps[0].argument
        if decided.value != first:
            return Violation("first swap decides", f"p{decided.process} decided {decided.value!r}, not {first!r}")
    return None


class CompareAndSwap(Protocol):
    """A process that swaps its value into a register if that is empty, and decides the value that it then holds."""

    name = "compare-and-swap"
    checks = (first_swap_decides,)

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [Region(WORD, registers=1, permission=everyone(n))]

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=n - 1, memories=0)

    async def propose(self, value: Value) -> None:
        old = await self.process.compare_and_swap(0, WORD, 0, None, value)
        self.process.decide(value if old is None else old)


if __name__ == "__main__":
    colours = ["red", "green", "blue"]
    adversary = RunConfig(schedule="adversary", rounds=1000, seed=7)
    for faults in ([], [Crash(process=0), Crash(process=2)], [Crash(memory=0)]):
        result = Experiment(
            CompareAndSwap, colours, scaling=ScalingConfig(memories=1), run=adversary, faults=faults
        ).run()
        crashed = ", ".join(result.faults) or "nothing"
        print(f"{crashed} crashed: {result.verdict} after {result.rounds} rounds; {result.reason}")
