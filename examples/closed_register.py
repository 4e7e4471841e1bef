"""Agreement despite any number of Byzantine processes, with one shared memory: python examples/closed_register.py

On a star graph, every process can access the centre's memory. That memory has one register, which all may write until
a process closes it by revoking all write permissions. Each process writes its value, closes the register, and decides
the value it then reads. The register cannot change after it is first closed, so all processes read the same value.
Without Byzantine processes that value is one of the inputs, because the first process to close had already written.

Here seven of nine processes are Byzantine. `mm-broadcast` tolerates only four: its bound is tight only if fewer than
half of the processes are Byzantine.
"""

from collections import Counter

import rayrdma
from rayrdma import Byzantine, Experiment, Failures, Permission, Protocol, Region, RunConfig, ScalingConfig

CENTRE, CHOICE = 0, "choice"
NOTHING = "nothing"
"""The decision if a Byzantine process closed the register before it held a value."""


def only_closes(process: int, region: str, old: Permission, new: Permission) -> bool:
    """Allow only the permission change that makes the register read-only for all its readers."""
    return new == Permission(read=old.readers)


class ClosedRegister(Protocol):
    """A protocol in which each process writes the register, closes it, and decides what it reads."""

    name = "closed-register"
    needs_graph = True
    elects = False
    byzantine = True

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [Region(CHOICE, 1, rayrdma.everyone(n), of=rayrdma.Value, legal_change=only_closes)]

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=n - 1)

    async def propose(self, value: rayrdma.Value) -> None:
        process = self.process
        await process.write(CENTRE, CHOICE, 0, value)
        await process.change_permission(CENTRE, CHOICE, Permission(read=range(process.n)))
        found = await process.read(CENTRE, CHOICE, 0)
        process.decide(NOTHING if found is None else found)


if __name__ == "__main__":
    star = ScalingConfig(topology=rayrdma.make_topology("star", processes=9))
    behaviours = ["equivocate", "grab", "garbage", "mutate", "silent", "replay", "selective-silence"]
    faults = [Byzantine(process, behaviour) for process, behaviour in enumerate(behaviours)]
    decided: Counter[str] = Counter()
    for seed in range(100):
        run = RunConfig(schedule="adversary", seed=seed)
        result = Experiment(ClosedRegister, scaling=star, run=run, faults=faults).run()
        assert result.verdict == "decided", result.reason
        decided[repr(result.decisions["p7"])[:20]] += 1
    print(f"7 of 9 are Byzantine; p7 and p8 agreed in all {decided.total()} schedules, on {len(decided)} values")
