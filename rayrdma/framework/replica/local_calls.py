"""Executes calls on the replica in the caller's own process and thread, which avoids a round trip to the leader.

Threads and locks: any thread may call in. It takes the replica's lock (`ReplicaSupervisor.lock`) to run the replica,
and releases that lock before it waits for a remote memory or for the storage thread.
"""

from __future__ import annotations

import threading
import time
from queue import Empty, SimpleQueue
from typing import Any

from rayrdma.framework.caller.sessions.blocking import FOLLOWER_READ_TIMEOUT_S
from rayrdma.framework.core.consensus.entries import Command, Open
from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.consensus.serving import ReadCall
from rayrdma.framework.core.consensus.sessions import AskAgain
from rayrdma.framework.core.consensus.state import ExecutionLost
from rayrdma.framework.replica.incarnation import Diverged
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.tasks import Task
from rayrdma.system.steady_clock import monotonic

REMOTE_COMMIT_TIMEOUT_S = 0.2
"""How long a leader waits for memories on other nodes before its caller must retry. The leader may have been deposed.
"""
MEMORY_OPERATION_TIMEOUT_S = 5.0
"""How long a memory operation waits for a memory on another node, or for the replica to restart."""
RESTART_POLL_S = 0.01
"""The interval at which a memory operation checks whether the replica has finished restarting."""


class CompletionEvent:
    """An event that lets a thread, instead of a protocol task, wait for a memory operation or a task to complete."""

    def __init__(self) -> None:
        self._event = threading.Event()
        self.wait = self._event.wait

    def wake(self, completion: object) -> None:
        """Wake the waiting thread, because the operation has completed."""
        self._event.set()


class LocalCalls:
    """The in-process call path of one replica. Any thread may use it."""

    def __init__(self, supervisor: ReplicaSupervisor) -> None:
        self._supervisor = supervisor

    @property
    def leader(self) -> int:
        """The process id of the leader, as far as this replica knows."""
        return self._supervisor.incarnation.omega.leader

    def try_execute(self, request: Open | Command | ReadCall) -> Any:
        """Execute a request on this replica, if that needs no other replica.

        Returns:
            The response. None if the request was not executed and must be sent to the leader. `AskAgain` if it must be
            sent to the leader but may already have been applied.
        """
        if isinstance(request, ReadCall):
            return self.read(request)
        supervisor = self._supervisor
        supervisor.incarnation.omega.wake()
        if not supervisor.is_leader:
            return None
        responses: SimpleQueue[Any] = SimpleQueue()
        with supervisor.lock:
            if (incarnation := supervisor.running_incarnation()) is None:
                return None
            try:
                incarnation.replica.submit(request, responses.put)
                supervisor.on_progress(incarnation)
            except BaseException as error:
                incarnation.fail(error)
                if isinstance(error, Diverged | ExecutionLost | InvariantBroken) or supervisor.check_share_lost():
                    return AskAgain()
                raise
        if incarnation.process.ready:  # run the tasks that this request has woken, such as another caller's wait
            supervisor.step()
        executor = incarnation.executor
        if executor.planner is not None:  # the supervisor's thread may be sleeping past a new timer
            incarnation.socket.ring()
        must_wait = responses.empty() and (bool(executor.unverified) or not supervisor.log_dir.segments.single_node)
        try:  # local memories respond at once; responses of remote ones arrive on the supervisor's thread
            response = responses.get(timeout=REMOTE_COMMIT_TIMEOUT_S if must_wait else 0)
        except Empty:
            return AskAgain()
        if incarnation.journaler is None:
            return response
        # A response may be sent only once its batch is stored (rule K1 in `storage.journal`). Read the applied
        # slot only now, because earlier it might not have included this request.
        with supervisor.lock:
            applied = incarnation.replica.state.applied
        return response if incarnation.journaler.wait(applied) else AskAgain()

    def read(self, request: ReadCall) -> bytes | None:
        """Catch up with the log, and return the response to a read. Return None if the leader has to serve it."""
        supervisor = self._supervisor
        # A stored actor or a pool always uses the leader. Only the leader knows which batches are stored. In a pool, a
        # call may crash the process that many actors share, so only the leader may run one that is not committed.
        if supervisor.outdated or supervisor.spec.storage is not None or supervisor.spec.is_pool:
            return None
        with supervisor.lock:
            if (incarnation := supervisor.running_incarnation()) is None or not incarnation.may_serve_reads:
                return None
            try:
                if incarnation.is_caught_up or incarnation.replica.read_now():  # neither applies a slot
                    return incarnation.execute_read(request)
                task = Task(incarnation.process, incarnation.catch_up_and_respond(request), 0)
                if not supervisor.log_dir.segments.single_node:
                    task.waiter = completed = CompletionEvent()
                task.step()
            except BaseException as error:
                incarnation.fail(error)
                if isinstance(error, InvariantBroken) or supervisor.check_share_lost():
                    return None
                raise
        if supervisor.log_dir.segments.single_node:
            deadline = monotonic() + FOLLOWER_READ_TIMEOUT_S
            while not task.done and incarnation.running and monotonic() < deadline:
                incarnation.process.poll_now()
                supervisor.step()
        else:  # responses of remote memories arrive on the supervisor's thread
            completed.wait(FOLLOWER_READ_TIMEOUT_S)
        return task.value if task.done else None

    def run_memory_operation(self, operation: str, *arguments: Any) -> Any:
        """Execute a memory operation, given as the name of a method of `Process`, and return its outcome.

        Raises:
            EnvironmentProblem: the memory does not respond, or the replica cannot restart.
        """
        supervisor = self._supervisor
        completed, deadline = CompletionEvent(), monotonic() + MEMORY_OPERATION_TIMEOUT_S
        while True:
            with supervisor.lock:
                if (incarnation := supervisor.running_incarnation()) is not None:
                    completion = getattr(incarnation.process, operation)(*arguments)
                    completion.waiter = completed
                    break
            if supervisor.has_lost_share:
                supervisor.log_dir.check_available()
            if monotonic() > deadline:
                raise EnvironmentProblem(f"the replica in this process is restarting: {supervisor.restart_cause()}")
            time.sleep(RESTART_POLL_S)
        # Shared memory responds at once or never, so only a remote memory is worth waiting for.
        if not completion.done and (
            supervisor.log_dir.segments.single_node or not completed.wait(MEMORY_OPERATION_TIMEOUT_S)
        ):
            supervisor.log_dir.check_available()  # stopping a group also crashes its memories
            raise EnvironmentProblem(f"memory {arguments[0]} has crashed: it does not respond; use another memory")
        return completion.value
