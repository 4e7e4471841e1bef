"""Injects the faults of a run, and repairs each one afterwards.

Half of the faults strike just after a client has started an operation, and many follow another fault closely, because
that is when a process is between two steps. An actor without storage gets only faults that it must survive.

In a dense run, every fault strikes a few steps into a client's operation or into the life of a new server process.
"""

import contextlib
import math
import random
import re
from collections import Counter
from functools import partial

from rayrdma.framework.core.consensus.state import ReplicaState
from rayrdma.model.errors import RayrdmaError
from rayrdma.testing.world.kernel import WaitQueue
from rayrdma.testing.world.ray_cluster import HEALTH_CHECK_INTERVAL_S
from tests.simulation.clients import Usurper, Witness
from tests.simulation.history import Fault
from tests.simulation.progress import check_stuck_work_is_reported
from tests.simulation.trouble_actors import CRASH, HANG, HANGING_STEPS, RAISE, SPIN, Trouble
from tests.simulation.troubles import Bystander, Canceller, Inspector, Saboteur
from tests.simulation.waiting_clients import Deserter

DURATIONS_S = 0.02, 0.3, 1.5, 4.5
"""The durations of faults. The longest outlasts a lease and a ttl, but not a frozen process's 5 s lock on a name."""
PAUSES_S = *DURATIONS_S, *[max(DURATIONS_S)] * 3
"""The durations of pauses. A paused process costs no CPU time, so long pauses are drawn more often."""
CLOCK_JUMPS_S = -3600, -5, 5, 3600
CPU_WAITS_S = 0.02, 0.25
"""For how long a starved thread waits for a CPU each time. The second makes a quick method look slow."""
STARTUP_STEPS = 25
"""A server process counts as starting until it has been scheduled this many times."""
CUE_TIMEOUT_S = 0.4
STEP_CUE_TIMEOUT_S = 0.7
DEPOSE_CUE_TIMEOUT_S = 1.0
DEPOSE_DURATIONS_S = 1.5, 1.5, 4.5
"""The durations of the faults that depose a leader. The other replicas need up to a second to notice."""
LEDGER_WRITE = re.compile(
    "append|send|receive|schedule|ring|fire|tick|spawn|pass_gate|call_|start_|run_|serve|event loop"
)
_STAMP = ReplicaState.stamp


def _store_snapshot(journaler):
    """Do what a driver requests when it exits. It ignores a failure too."""
    with contextlib.suppress(RayrdmaError, OSError):
        journaler.checkpoint()


class Nemesis:
    """Injects faults from the simulation's main thread. Each kind of fault has a method with its name."""

    def __init__(self, run):
        self.run, self.world, self.kernel = run, run.world, run.world.kernel
        self.configuration, self.history = run.configuration, run.history
        self.random = random.Random(f"{run.seed} nemesis")
        self._active = set()
        self._last_server = None
        self._steps, self._startup_step, self._client_step = Counter(), WaitQueue(), WaitQueue()
        self.kernel.on_switch.append(self._note_switch)
        self._executed, self._is_armed, self._ahead = WaitQueue(), False, None
        self.world.linker.patch(ReplicaState, "stamp", lambda state, *batch: self._stamp(state, *batch))

    def inject_all(self):
        """Inject the run's faults. Return when its time is up and every fault has been repaired."""
        end = self.kernel.now + self.configuration.seconds
        kinds = []
        for remaining in range(self.configuration.fault_count, 0, -1):
            if self.configuration.dense:
                self._wait_for_steps()
            else:
                self._wait_for_time(max(0, end - self.kernel.now) / remaining)
            kinds = kinds or self.random.sample(self.configuration.faults, len(self.configuration.faults))
            getattr(self, kinds.pop())()
        while self._active or self.kernel.now < end:
            self.run.sleep(0.1)
        self.run.sleep(self.random.choice([0.0, 0.3]))

    def replace_all_processes(self):
        """Make the actors rebuild their state, either from the log or from storage. This must lose nothing."""
        if self.configuration.stored and self.random.random() < 0.5:
            for process, replica in self.run.replicas:
                if replica.is_leader:
                    self._request_snapshot(process, replica.incarnation.replica.state)
            self.run.sleep(0.1)
        if self.configuration.stored and self.random.random() < 0.5:
            self.run.sleep(1.5 * self.configuration.flush_seconds)
            self.run.restart_cluster()
        else:
            for process in self._servers():
                self.kernel.kill(process)

    def _wait_for_time(self, spread_out):
        soon = 10 ** self.random.uniform(-3, 0)
        self.run.sleep(soon if self.random.random() < 0.4 else self.random.uniform(0, spread_out))
        if self.random.random() < 0.5:
            self.kernel.wait((self.run.activity,), 0.5, "a client's operation")
            self.kernel.sleep(10 ** self.random.uniform(-5, -2))

    def _wait_for_steps(self):
        """Prompt the clients, and wait for some of their steps, or for some steps of servers that are starting.

        Counting steps instead of time skips the idle periods, which make up most of a recovery.
        """
        self.run.prompt.wake_all()
        cue, max_steps = self.random.choice([(self._client_step, 30), *[(self._startup_step, 5 * STARTUP_STEPS)] * 2])
        for _ in range(self.random.randint(1, max_steps)):
            if not self.kernel.wait((cue,), CUE_TIMEOUT_S, "a step"):
                self.run.prompt.wake_all()
                self.kernel.sleep(10 ** self.random.uniform(-5, -2))
                return

    def _note_switch(self, process):
        if self._is_server(process):
            self._last_server = process
            self._steps[process] += 1
            if self._steps[process] <= STARTUP_STEPS:
                self._startup_step.wake_all()
        elif process in self.run.clients:
            self._client_step.wake_all()

    def _stamp(self, state, slot, requests):
        """Stop a leader between executing a call to a ledger and proposing it, if `depose` is waiting for one."""
        stamped, process = _STAMP(state, slot, requests), self.kernel.process
        methods = [getattr(request, "method", "") for request in requests]
        is_ahead = state.uncommitted is not None and any(map(LEDGER_WRITE.search, methods))
        if is_ahead and self._is_armed and self._is_server(process):
            self._is_armed, self._ahead = False, (process, state)
            self._executed.wake_all()
            self.kernel.wait_until(lambda: self._ahead is None, self._executed, None, "the nemesis")
        elif is_ahead and slot in state.sessions.unverified and b"_undeclared" in stamped[1]:
            self.kernel.call_later(10 ** self.random.uniform(-5, -2), partial(self._prevent_repair, process))
        return stamped

    def _prevent_repair(self, leader):
        """Sometimes lose a leader whose last call no follower can reproduce, before it has logged its state."""
        is_running = leader.alive and leader.node in self.run.nodes and self._is_server(leader)
        if is_running and "kill" in self.configuration.faults and not self.run.stopping and self.random.random() < 0.5:
            self._record("kill", [leader], self.kernel.now)
            self.kernel.kill(leader)

    def _is_server(self, process):
        return "RAY_RAYLET_PID" in process.environ  # Ray's workers and their children

    def _servers(self):
        return [process for process in self.kernel.processes.values() if self._is_server(process)]

    def _pick_servers(self):
        """Return the server process that ran last, or any one, or those of one node, or all."""
        servers, scope = self._servers(), self.random.random()
        if scope < 0.35 and self._last_server in servers:
            return [self._last_server]
        if scope < 0.55:
            return self.random.sample(servers, min(1, len(servers)))
        node = self.random.choice(self.run.nodes)
        return [process for process in servers if scope > 0.75 or process.node is node]

    def _record(self, kind, target="", end=math.inf, clients=()):
        self.history.faults.append(fault := Fault(kind, self.kernel.now, end, str(target), tuple(clients)))
        self.kernel.trace(f"FAULT {kind} {target}")
        return fault

    def _for_a_while(self, kind, target, begin, repair, clients=tuple, durations=DURATIONS_S):
        """Inject a fault that is repaired later. Faults of one kind do not overlap."""
        if kind in self._active:
            return
        self._active.add(kind)
        fault = self._record(kind, target)
        begin()

        def end():
            repair()
            self._active.remove(kind)
            fault.end, fault.clients = self.kernel.now, tuple(clients())

        self.kernel.call_later(self.random.choice(durations), end)

    def _record_dead_clients(self):
        """Record the clients that a fault has killed, and return them."""
        dead = [client for client in self.run.working if not client.process.alive]
        self.run.working = [client for client in self.run.working if client.process.alive]
        if dead:
            self._record("kill_client", " ".join(names := [client.name for client in dead]), clients=names)
        return dead

    def _replace_dead_clients(self):
        for client in self._record_dead_clients():
            self.run.start_client(type(client))

    def _clients_on(self, nodes):
        return [client.name for client in self.run.clients.values() if client.process.node in nodes]

    def _may_destroy_memory(self):
        return self.configuration.stored or not self._has_injected("lose_node", "empty_shared_memory")

    def _has_injected(self, *kinds):
        return any(fault.kind in kinds for fault in self.history.faults)

    def kill(self):
        self._record("kill", victims := self._pick_servers(), self.kernel.now)
        for process in victims:
            self.kernel.kill(process)

    def kill_client(self):
        self.kernel.kill(self.random.choice(self.run.working).process)
        self._replace_dead_clients()

    def kill_waiting_client(self):
        client = self.run.start_client(Deserter)
        self.run.sleep(self.random.choice([0.05, 0.3]))
        self.kernel.kill(client.process)
        self._record("kill_client", client.name, clients=[client.name])

    def kill_step_worker(self):
        """Kill the step workers soon after a step has started. Three such kills in a row may make that step fail."""
        for _ in range(self.random.choice([1, 1, 3])):
            self.run.prompt.wake_all()
            self.kernel.wait((self.run.awaited_step,), STEP_CUE_TIMEOUT_S, "an awaited step")
            self.kernel.sleep(10 ** self.random.uniform(-5, -1))
            workers = [process for process in self._servers() if process.name.startswith("StepWorker")]
            if not workers:
                return
            self._record("kill_step_worker", workers, self.kernel.now)
            for process in workers:
                self.kernel.kill(process)

    def failing_workflow(self):
        self._start_trouble(Trouble(self.random.choice([CRASH, CRASH, RAISE]), self.random.choice(["sleep", "step"])))

    def spinning_workflow(self):
        """Start a workflow that never yields. An operator learns of it, and cancels it."""
        self._start_trouble(Trouble(SPIN, self.random.choice(["sleep", "step"])))
        self.run.finish([self.run.start_client(Inspector)], "inspecting a blocked actor")
        check_stuck_work_is_reported(self.history)
        self.run.finish([self.run.start_client(Canceller)], "cancelling a workflow that spins")

    def hanging_step(self):
        """Start a workflow whose step never returns. The workflow times out, or an operator cancels it."""
        form = self.random.choice([*HANGING_STEPS])
        if self.configuration.flush_seconds or self.random.random() < 0.5:  # a restore could undo a cancellation
            self._start_trouble(Trouble(HANG, form, timeout=self.random.choice([0.0, 0.02, 0.5])))
        else:
            self._start_trouble(Trouble(HANG, form, relays=self.random.randint(0, 2)))
            self.run.finish([self.run.start_client(Canceller)], "cancelling a workflow whose step hangs")

    def _start_trouble(self, trouble):
        self.run.trouble = trouble
        self._record("trouble", trouble, self.kernel.now)
        self.run.finish([self.run.start_client(Saboteur)], "starting a workflow")

    def pause(self):
        servers = self._pick_servers()
        self._pause("pause", servers, self._clients_behind(servers))

    def _clients_behind(self, servers):
        """Return the clients that use a tunnel, if one is among the servers. For them, its delay is a partition."""
        has_tunnel = any(process.name.startswith("tunnel-") for process in servers)
        return [client.name for client in self.run.outside_clients() if has_tunnel]

    def starve(self):
        """Let a busy program keep some servers off the CPU. Unlike paused ones, they still count as running."""
        servers, seconds = self._pick_servers(), self.random.choice(CPU_WAITS_S)

        def set_wait(seconds):
            for process in servers:
                process.max_cpu_wait_s = seconds

        begin, repair = partial(set_wait, seconds), partial(set_wait, 0.0)
        self._for_a_while("starve", servers, begin, repair, partial(self._clients_behind, servers), DURATIONS_S[2:])
        if any(pool for _, pool in self.configuration.ledgers):
            self.run.start_client(Bystander)

    def absent_head(self):
        """Stop Ray's head for a while. A leader often fails over meanwhile, so that the next one needs new workers."""
        cluster = self.world.ray
        self._for_a_while("absent_head", "", cluster.stop_head, cluster.restart_head, durations=DURATIONS_S[1:])
        if self.random.random() < 0.5:
            self.kill()
        self.run.prompt.wake_all()

    def pause_client(self):
        client = self.random.choice(self.run.working)
        self._pause("pause_client", [client.process], [client.name])

    def depose(self):
        """Pause or isolate a leader that has executed a batch but not proposed it. Then read it and snapshot it."""
        isolates = len(self.run.nodes) > 1 and "partition" not in self._active and self.random.random() < 0.7
        if isolates:
            self._wait_for_health_check()
        self.run.prompt.wake_all()
        self._is_armed = True
        if not self.kernel.wait_until(lambda: self._ahead, self._executed, DEPOSE_CUE_TIMEOUT_S, "an execution"):
            self._is_armed = False
            return
        (process, state), self._ahead = self._ahead, None
        self._executed.wake_all()
        if not process.alive or process.node not in self.run.nodes:
            return
        if isolates:
            self._isolate(process.node, DEPOSE_DURATIONS_S)
        else:
            self._pause("pause", [process], [], DEPOSE_DURATIONS_S)
        self._request_snapshot(process, state)
        self.run.start_client(Witness, process.node)

    def _request_snapshot(self, process, state):
        if state.on_applied is not None:  # only a stored actor has a writer
            self.kernel.spawn(process, partial(_store_snapshot, state.on_applied.__self__), "exit snapshot")

    def _pause(self, kind, processes, clients, durations=PAUSES_S):
        def apply(action):
            for process in processes:
                action(process)

        pause, resume = partial(apply, self.kernel.pause), partial(apply, self.kernel.resume)
        self._for_a_while(kind, processes, pause, resume, lambda: clients, durations)

    def stalls(self):
        switch = partial(setattr, self.kernel, "stalls")
        self._for_a_while("stalls", "", partial(switch, 0.01), partial(switch, 0.0))

    def clock(self):
        nodes = self.random.choice([self.run.nodes, [self.random.choice(self.run.nodes)]])
        seconds = self.random.choice(CLOCK_JUMPS_S)
        self._record("clock", f"{seconds:+} s on {nodes}", self.kernel.now)
        for node in nodes:
            node.wall_offset_ns += seconds * 10**9

    def partition(self):
        """Isolate a node, for less time than Ray needs to declare it dead. Nothing would replace such a node."""
        self._wait_for_health_check()
        self._isolate(self.random.choice(self.run.nodes), DURATIONS_S)

    def _wait_for_health_check(self):
        healed = [fault.end for fault in self.history.faults if fault.kind == "partition"]
        if healed and "partition" not in self._active:  # let Ray reach every node between two partitions
            self.run.sleep(healed[-1] + 1.01 * HEALTH_CHECK_INTERVAL_S - self.kernel.now)

    def _isolate(self, node, durations):
        network, was_alone = self.world.network, self._runs_an_actor_alone(node)

        def cut_off():  # a log that has left a node may have the majority of its copies on the isolated one
            has_moved = self._has_injected("lose_node", "empty_shared_memory")
            isolates_actor = has_moved or was_alone or self._runs_an_actor_alone(node)
            return self._clients_on(self.run.nodes if isolates_actor else [node])

        self._for_a_while("partition", node, partial(network.partition, [node]), network.heal, cut_off, durations)

    def _runs_an_actor_alone(self, node):
        """Return whether an actor has no other node, because it started while one was lost or isolated."""
        parts = [(name.partition("/")[0], process.node) for name, process in self.world.ray.actor_processes().items()]
        return bool({name for name, at in parts if at is node} - {name for name, at in parts if at is not node})

    def reset_connections(self):
        self._record("reset_connections", node := self.random.choice(self.run.nodes), self.kernel.now)
        self.world.network.reset_connections(node)

    def lose_node(self):
        """Lose one node other than the head, or two if the actors are stored. New nodes arrive later."""
        if not self._may_destroy_memory():
            return
        workers = self.run.nodes[1:]
        count = min(len(workers), self.random.randint(1, 2) if self.configuration.stored else 1)
        for node in self.random.sample(workers, count):
            self._record("lose_node", node)
            self.run.nodes.remove(node)
            self.world.lose_node(node)
        self._replace_dead_clients()
        self._for_a_while("missing_nodes", "", lambda: None, self.run.add_missing_nodes)

    def add_nodes(self):
        if len(self.run.nodes) == 1:
            self._record("add_nodes", end=self.kernel.now)
            self.run.nodes += [self.world.add_node(), self.world.add_node()]

    def empty_shared_memory(self):
        if self._may_destroy_memory():
            everywhere = self.configuration.stored and self.random.random() < 0.5
            for node in self.run.nodes if everywhere else [self.random.choice(self.run.nodes)]:
                self._record("empty_shared_memory", node)
                self.world.host.wipe(node)

    def full_shared_memory(self):
        fill = partial(self.world.host.fill_shared_memory, node := self.random.choice(self.run.nodes))
        self._shortage("full_shared_memory", node, fill)

    def low_memory(self):
        """Let another program take a node's free memory. No process dies of that, but no state may grow."""
        fill = partial(self.world.host.fill_memory, node := self.random.choice(self.run.nodes))
        self._for_a_while("low_memory", node, partial(fill, True), partial(fill, False), durations=DURATIONS_S[2:])

    def full_disk(self):
        self._shortage("full_disk", "", partial(setattr, self.world.disk, "full"))

    def _shortage(self, kind, target, switch):
        """Run out of space. Servers often restart meanwhile, because they allocate mostly at startup."""
        restarts = self.random.random() < 0.8
        durations = DURATIONS_S[2:] if restarts else DURATIONS_S
        self._for_a_while(kind, target, partial(switch, True), partial(switch, False), durations=durations)
        if restarts:
            self.kill()

    def slow_disk(self):
        slow = self.world.disk.slow
        self._for_a_while("slow_disk", "", partial(slow, self.random.choice([0.02, 0.3])), partial(slow, 0.0))

    def failed_syncs(self):
        self._record("failed_syncs", end=self.kernel.now)
        for _ in range(self.random.randint(1, 3)):
            self.world.disk.fail_next_sync()

    def power_loss(self):
        self._record("power_loss", end=self.kernel.now)
        self.run.restart_cluster()
        self._replace_dead_clients()

    def take_over(self):
        """Start a second cluster that takes the actors over. The first one and its clients run on for a while."""
        if self._has_injected("take_over"):
            return
        old_nodes, old_clients = self.run.nodes, list(self.run.working)
        fault = self._record("take_over", clients=[client.name for client in old_clients])
        self.run.start_cluster()
        self.run.finish([self.run.start_client(Usurper)], "a takeover")
        for client in old_clients:
            self.run.start_client(type(client))
        self.run.sleep(self.random.choice(DURATIONS_S[1:]))
        for node in old_nodes:
            self.world.lose_node(node)
        self._record_dead_clients()
        fault.end = self.kernel.now
