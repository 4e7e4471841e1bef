"""Leader election over shared memory, and the cost of a stable leader: python examples/leader_election.py

Two of the four processes are timely. The others are paused for longer and longer, and message delays grow too. The
leader crashes halfway through the run. Once its successor is stable, no messages are sent: the leader writes one
register in its own memory, and the others read it. If links can lose messages, the processes notify each other through
counters in memory instead. Every process, including the leader, then polls the counters in its own memory.
"""

from rayrdma import Crash
from rayrdma.laboratory.checks.omega import Traffic, last_third, leaders, traffic
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.run import observe
from rayrdma.laboratory.simulator.schedule import Timely
from rayrdma.model.graph import complete
from rayrdma.protocols.omega import Omega, OmegaOverLossyLinks

N, TIMELY, EVENTS = 4, (1, 3), 60_000


def elect(omega: type[Omega], *crashes: Crash) -> tuple[int, Traffic, Traffic]:
    """Run an election. Return the final leader, the run's total traffic, and the traffic of its last third."""
    schedule = Timely(7, N, TIMELY, loss=0.0 if omega is Omega else 0.5)
    kernel = Kernel(omega, [None] * N, N, schedule, crashes, graph=complete(N), trace=True)
    kernel.run(EVENTS)
    kernel.close()
    run = observe(kernel)
    (leader,) = set(leaders(run).values())
    return leader, traffic(run.trace or ()), traffic(last_third(run))


for omega in (Omega, OmegaOverLossyLinks):
    first, _, _ = elect(omega)
    leader, total, late = elect(omega, Crash(process=first, at=30_000))
    print(f"{omega.name}: p{first} led until it crashed, then p{leader}")
    print(f"  messages: {total.messages.total()}, of these in the last third {late.messages.total()}")
    for what, operations in (("writes", late.writes), ("reads", late.reads)):
        by = ", ".join(f"{count} by p{process} on m{memory}" for (process, memory), count in sorted(operations.items()))
        print(f"  {what} in the last third: {by}")
