"""The driver's handle on an experiment: a context manager that starts the run's actors and always stops them.

An experiment starts on Ray in these steps:

1. `Coordinator.start` serializes the scenario into a `Wiring`, which every actor receives.
2. The coordinator actor creates the process and memory actors (`Participants`), each on its assigned node.
3. The actors test which transports work between their nodes (`TransportPlan`), and each memory opens its own.
4. Each process actor connects to the memories and to the other actors, and starts its heartbeats.
5. `run_round` runs one protocol instance on every process, while the `FaultInjector` injects the planned faults.

A *process* is a participant in the protocol, and a *memory* is a set of registers that processes access remotely. An
*instance* is one execution of the protocol. A run consists of one or more *rounds*, each of which runs one instance.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, RayActorError, RayError, RayTaskError
from ray.util.client import ray as client
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.coordinator_actor import CoordinatorActor
from rayrdma.actors.footprint import require_ram
from rayrdma.actors.observing import RoundRecord, observe
from rayrdma.actors.reports import InstanceReport
from rayrdma.actors.wiring import Transports, Wiring
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.faults.plan import After, ClockSkew, Fault, LostCompletion
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.errors import EnvironmentProblem, ProtocolError, RayrdmaError, UsageError
from rayrdma.system.needs import Needs
from rayrdma.system.ray_support.cluster import ray_lost_error, ray_session
from rayrdma.system.ray_support.nodes import explain_lost_nodes, first_nodes, this_node_id

Activity = Callable[[str, int, int], object]
"""A callback for what a run is doing, how many parts of that are done, and how many there are."""
ACTIVITY_INTERVAL_S = 1.0
MAX_CONNECTIONS = 2_000_000
"""The limit on a run's pairs of a process and a memory that it may access."""


class Coordinator:
    """The driver's handle on one run of a scenario on Ray. Use `start` to create it.

    Attributes:
        transports: the number of (process, memory) pairs that use each transport, by transport name.
        queue_pairs: the total number of RDMA queue pairs that the processes hold.
        messages: the names of the transports that carry messages between processes.
        fallbacks: a line for each transport that did not work.
        machines: for each node, the processes and memories on it, named like "p0" and "m2".
        addresses: the IP address of each node.
    """

    def __init__(
        self,
        scenario: Scenario,
        actor: Any,
        addresses: list[str],
        transports: Transports,
        show: Activity | None,
    ) -> None:
        self._show = show
        self._scenario = scenario
        self._actor = actor
        self._round: ray.ObjectRef | None = None  # the round in flight, if any
        self.transports = transports.pairs
        self.queue_pairs = transports.queue_pairs
        self.messages = transports.messages
        self.fallbacks = transports.fallbacks
        self.machines = scenario.placement(len(addresses)).parties()
        self.addresses = addresses
        self.files: dict[str, str] = {}  # as in `RoundRecord`, for all rounds so far

    @classmethod
    @contextlib.contextmanager
    def start(cls, scenario: Scenario, show: Activity | None = None) -> Iterator[Coordinator]:
        """Start the scenario's processes and memories on Ray, yield the coordinator, and always stop them on exit.

        Args:
            show: called about once a second while the set-up or a round lasts.
        Raises:
            EnvironmentProblem: Ray is unreachable, or the cluster lacks a resource that the scenario needs.
            UsageError: the scenario asks for a fault or a transport that this cluster cannot provide, or does not fit
                into its RAM.
        """
        for fault in scenario.faults:
            if isinstance(fault, LostCompletion | ClockSkew):
                raise UsageError(f"fault {fault} is only supported in the simulator; use --engine sim")
        if scenario.pairs > MAX_CONNECTIONS:
            raise UsageError(
                f"this run needs {scenario.pairs:,} connections from processes to memories, and the limit on Ray is "
                f"{MAX_CONNECTIONS:,}; use fewer processes, or a sparser graph (--topology random-regular)"
            )
        wiring = Wiring.of(scenario)
        with ray_session(scenario.address):
            nodes = _select_nodes(scenario.machines, scenario.needs)
            known = {node["NodeID"]: node for node in ray.nodes()}
            require_ram(scenario, [known[node] for node in nodes])
            addresses = [known[node]["NodeManagerAddress"] for node in nodes]
            wiring = replace(wiring, tcp=len(set(addresses)) > 1)
            # Pin the coordinator to the first node. A run survives the loss of any node but that one and the driver's.
            on_first_node = NodeAffinitySchedulingStrategy(nodes[0], soft=False)
            actor = CoordinatorActor.options(scheduling_strategy=on_first_node).remote(wiring, nodes)
            coordinator = None
            try:
                with explain_lost_nodes(nodes, "the run began"):
                    transports = _get(_follow(actor.set_up.remote(), actor, show), is_set_up=True)
                coordinator = cls(scenario, actor, addresses, transports, show)
                yield coordinator
            finally:
                with contextlib.suppress(RayActorError, RayTaskError, GetTimeoutError):
                    ray.get(actor.close.remote(), timeout=15)
                ray.kill(actor)
                if coordinator is not None and coordinator._round is not None:
                    # The round was interrupted. Fetch its error, because Ray prints errors that are never retrieved.
                    with contextlib.suppress(RayError):
                        ray.get(coordinator._round, timeout=1)

    def pids(self) -> dict[str, int]:
        """Return the PID of every live process and memory, keyed by names such as "p0" and "m0"."""
        pids: dict[str, int] = _get(self._actor.pids.remote())
        return pids

    def dead(self) -> tuple[list[int], list[int]]:
        """Return the ids of the processes and the ids of the memories that have crashed so far."""
        dead: tuple[list[int], list[int]] = _get(self._actor.dead.remote())
        return dead

    def crash_after(self, process: int, after: After) -> None:
        """Make a process crash after the number of further operations that ``after`` gives. Call between rounds."""
        _get(self._actor.crash_after.remote(process, after))

    def never_struck(self) -> list[Fault]:
        """Return the planned faults that have not struck yet."""
        faults: list[Fault] = _get(self._actor.never_struck.remote())
        return faults

    def run_round(self, instance: int) -> Observation:
        """Run one instance of the protocol on every live process and return the outcome.

        Args:
            instance: the instance number. Numbers start at 1 and must increase from call to call.
        Raises:
            ProtocolError: the protocol's code raised an exception.
        """
        return observe(self._scenario, self._record(instance))

    def reports(self, instance: int) -> list[InstanceReport]:
        """Run one instance as `run_round` does, but return the survivors' reports instead of the combined outcome."""
        return [report for report in self._record(instance).reports if not report.stopped]

    def _record(self, instance: int) -> RoundRecord:
        self._round = self._actor.run_round.remote(instance)
        record: RoundRecord = _get(_follow(self._round, self._actor, self._show))
        self._round = None
        self.files.update(record.files)
        return record

    def rounds(self) -> Iterator[Observation]:
        """Run all rounds of the scenario in order and yield the outcome of each."""
        for instance in range(1, self._scenario.rounds + 1):
            yield self.run_round(instance)


@contextlib.contextmanager
def count_machines(address: str | None, needs: Needs) -> Iterator[int]:
    """Yield the number of nodes that a run would use.

    Ray stays connected inside the ``with`` block, so a run that starts there uses the same cluster.
    """
    with ray_session(address):
        yield len(_select_nodes(None, needs))


def _select_nodes(count: int | None, needs: Needs) -> tuple[str, ...]:
    """Return the result of `first_nodes`. Under Ray Client, the node that serves the client computes it.

    A client cannot ask which nodes are draining, and a firewall usually keeps it from probing their ports.
    """
    if not client.is_connected():
        return first_nodes(count, needs)
    on_server = NodeAffinitySchedulingStrategy(this_node_id(), soft=False)
    task: Any = ray.remote(num_cpus=0, scheduling_strategy=on_server)(first_nodes)
    nodes: tuple[str, ...] = _get(task.remote(count, needs), is_set_up=True)
    return nodes


def _follow(call: Any, actor: Any, show: Activity | None) -> Any:
    """Show the coordinator's activity until a call to it has finished, and return that call."""
    while show is not None and not ray.wait([call], timeout=ACTIVITY_INTERVAL_S)[0]:
        show(*_get(actor.activity.remote()))
    return call


def _get(call: Any, is_set_up: bool = False) -> Any:
    """Return the result of a call to the coordinator actor, and unwrap Ray's exceptions.

    Raises:
        RayrdmaError: the actor raised this error. It is re-raised without Ray's wrapper.
        EnvironmentProblem: Ray lost the coordinator or another actor of the run, or a node lacks a resource.
        ProtocolError: the protocol's code raised any other exception. The message summarizes it in one line.
    """
    try:
        return ray.get(call)
    except RayTaskError as error:
        cause: BaseException = error
        while isinstance(cause, RayTaskError) and cause.cause is not None:
            cause = cause.cause
        if isinstance(cause, RayrdmaError):
            raise cause from None
        if isinstance(cause, RayError):
            raise ray_lost_error("an actor of the run", cause) from error
        # No protocol code runs in the set-up, and its errors in a round arrive as ProtocolError.
        if is_set_up or isinstance(cause, OSError | MemoryError):
            raise EnvironmentProblem(
                f"an actor of the run failed with {type(cause).__name__}: {' '.join(str(cause).split())}; "
                "check its node's free RAM and `ulimit -n`"
            ) from error
        raise ProtocolError(f"the protocol failed: {type(cause).__name__}: {cause}") from error
    except RayError as error:
        raise ray_lost_error("the run's coordinator", error) from error
