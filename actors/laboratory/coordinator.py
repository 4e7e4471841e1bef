"""The driver's hold on a run: a context that has all parties made, and ends them whatever happens.

What happens when an experiment starts on Ray:
1. `Coordinator.start` turns the scenario into a `Wiring`, which every actor gets.
2. The coordinator's actor has the actors of processes and memories made (`Parties`), each on its machine.
3. Each memory opens what it is reached by: shared memory, an RDMA device, or channels.
4. Each process connects to the memories and to the other processes, and starts its heartbeats.
5. `run_round` has every process run one instance of the protocol, while the `Injector` does what the faults say.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, RayActorError, RayError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.laboratory.coordinator_actor import CoordinatorActor
from rayrdma.actors.laboratory.wiring import InstanceReport, Wiring, observe
from rayrdma.actors.ray_support.cluster import lost, ray_session
from rayrdma.actors.ray_support.nodes import first_machines, naming_lost
from rayrdma.checks.observation import Observation
from rayrdma.clusters.needs import Needs
from rayrdma.faults.plan import After, ClockSkew, Fault, LostCompletion
from rayrdma.inputs.scenario import Scenario
from rayrdma.model.errors import ProtocolError, RayrdmaError, UsageError
from rayrdma.transports.links import CARRIER


class Coordinator:
    """The driver's hold on a run: a context manager made by `start`.

    Attributes:
        transports: how many (process, memory) pairs use which transport.
        queue_pairs: how many the devices of all processes hold.
        messages: what carries messages between processes.
        machines: the parties of each, as "p0" or "m2".
        addresses: the IP address of each machine.
    """

    def __init__(
        self, scenario: Scenario, actor: Any, addresses: list[str], transports: dict[str, int], queue_pairs: int
    ) -> None:
        self._scenario = scenario
        self._actor = actor
        self._round: ray.ObjectRef | None = None  # that is under way
        self.transports = transports
        self.queue_pairs = queue_pairs
        self.messages = CARRIER
        self.machines = scenario.placement(len(addresses)).parties()
        self.addresses = addresses

    @classmethod
    @contextlib.contextmanager
    def start(cls, scenario: Scenario) -> Iterator[Coordinator]:
        """Make all parties of a scenario on Ray, and end them afterwards, whatever happened.

        Raises:
            EnvironmentProblem: Ray can not be reached, or the place lacks something.
            UsageError: the scenario can not be had here.
        """
        for fault in scenario.faults:
            if isinstance(fault, LostCompletion | ClockSkew):
                raise UsageError(f"fault {fault} can only be had in the simulator (--engine sim)")
        wiring = Wiring.of(scenario)
        with ray_session(scenario.address):
            nodes = first_machines(scenario.machines, scenario.needs)
            known = {node["NodeID"]: node["NodeManagerAddress"] for node in ray.nodes()}
            addresses = [known[node] for node in nodes]
            wiring = replace(wiring, tcp=len(set(addresses)) > 1)
            here = NodeAffinitySchedulingStrategy(nodes[0], soft=False)  # only its loss, and the driver's, ends a run
            actor = CoordinatorActor.options(scheduling_strategy=here).remote(wiring, nodes)
            coordinator = None
            try:
                with naming_lost(nodes, "the run began"):
                    transports, queue_pairs = _get(actor.set_up.remote())
                coordinator = cls(scenario, actor, addresses, transports, queue_pairs)
                yield coordinator
            finally:
                with contextlib.suppress(RayActorError, RayTaskError, GetTimeoutError):
                    ray.get(actor.close.remote(), timeout=15)
                ray.kill(actor)
                if coordinator is not None and coordinator._round is not None:
                    # It was interrupted, and Ray prints errors that nobody has seen.
                    with contextlib.suppress(RayError):
                        ray.get(coordinator._round, timeout=1)

    def pids(self) -> dict[str, int]:
        """The operating system's process of every live party: "p0" -> pid, "m0" -> pid."""
        pids: dict[str, int] = _get(self._actor.pids.remote())
        return pids

    def dead(self) -> tuple[list[int], list[int]]:
        """The processes and the memories that have crashed so far."""
        dead: tuple[list[int], list[int]] = _get(self._actor.dead.remote())
        return dead

    def crash_after(self, process: int, after: After) -> None:
        """Between two rounds: have a process crash after so many operations, counted from now on."""
        _get(self._actor.crash_after.remote(process, after))

    def never_struck(self) -> list[Fault]:
        """The planned faults that have not struck so far."""
        faults: list[Fault] = _get(self._actor.never_struck.remote())
        return faults

    def run_round(self, instance: int) -> Observation:
        """Run one instance of the protocol at every live process. Instances count from 1 and only go up.

        Raises:
            ProtocolError: the protocol's code failed.
        """
        return observe(self._scenario, self.reports(instance))

    def reports(self, instance: int) -> list[InstanceReport]:
        """`run_round`, as the processes reported it."""
        self._round = self._actor.run_round.remote(instance)
        reports: list[InstanceReport] = _get(self._round)
        self._round = None
        return reports

    def rounds(self) -> Iterator[Observation]:
        """The rounds of the scenario, one after the other."""
        for instance in range(1, self._scenario.rounds + 1):
            yield self.run_round(instance)


@contextlib.contextmanager
def count_machines(address: str | None, needs: Needs) -> Iterator[int]:
    """How many machines a run would take. That Ray stays connected meanwhile, so that the run finds the same one."""
    with ray_session(address):
        yield len(first_machines(needs=needs))


def _get(call: Any) -> Any:
    """An answer of the coordinator; the library's own errors as they were raised, the protocol's by one line."""
    try:
        return ray.get(call)
    except RayTaskError as error:
        cause: BaseException = error
        while isinstance(cause, RayTaskError) and cause.cause is not None:
            cause = cause.cause
        if isinstance(cause, RayrdmaError):
            raise cause from None
        if isinstance(cause, RayError):
            raise lost("an actor of the run", cause) from error
        raise ProtocolError(f"the protocol failed: {type(cause).__name__}: {cause}") from error
    except RayError as error:
        raise lost("the run's coordinator", error) from error
