"""The interface through which a replica records whose code it is running, for the processes that outlive it.

A *suspect* is a member that is due to be moved out of the pool, for example because
its code has hung a process. Rule P4 is defined in `rayrdma.framework.core.pools.pool_machine`.
"""

from __future__ import annotations

from rayrdma.framework.core.coroutines.blame import Verdict


class ExecutionMarkers:
    """Records which member's code is running, so that other processes know whom to blame for a hang or crash (P4).

    This base class records nothing. On Ray, a subclass writes markers to shared memory, where a watchdog reads them.

    Attributes:
        suspects: the members that must no longer run in the pool: the reason, by actor id.
        has_strikes: whether `fatal_call` may return a reason for any call.
        verdicts: the tasks of a stand-alone actor that must not run again, by number.
    """

    def __init__(self) -> None:
        self.suspects: dict[str, str] = {}
        self.has_strikes = False
        self.verdicts: dict[int, Verdict] = {}

    def start_call(
        self, actor_id: str, method: str, seconds: float, arguments: bytes = b"", is_committed: bool = False
    ) -> None:
        """Record that a method starts. If it runs for longer than ``seconds``, unless 0, this process may be killed.

        Args:
            actor_id: the member's actor id; empty for a stand-alone actor.
            is_committed: whether the call is replayed from the log, as opposed to a first execution or a read.
        """

    def set_nested_call(self, actor_id: str = "", method: str = "") -> None:
        """Record that the running method calls another member's method. Empty arguments record that call's return."""

    def set_task(self, task: int, is_cleanup: bool, call_id: str) -> None:
        """Record that a coroutine of a stand-alone actor takes a step. An empty ``call_id`` records the step's end.

        Args:
            task: the number of the task that answers for the step; 0 if the running command does.
            is_cleanup: whether that task has been cancelled.
            call_id: the id under which an operator knows it.
        """

    def end_call(self, has_completed: bool = True) -> None:
        """Clear the marker. Only a call that has completed is cleared of the blame for an earlier death."""

    def refresh_suspects(self) -> None:
        """Update ``suspects`` and ``verdicts`` from the markers that other processes have left behind."""

    def fatal_call(self, method: str, arguments: bytes) -> str:
        """Return why a call must be refused, such as "crashed its process twice"; empty if it may be executed.

        In a pool, ``method`` has the form ``name@origin``.
        """
        return ""

    def pardon(self, actor_id: str) -> None:
        """Keep a member in the pool if it is a suspect only because of fatal calls. Those calls stay fatal."""
        self.suspects.pop(actor_id, None)

    def may_execute(self, actor_id: str) -> bool:
        """Return whether this process may still execute a member's committed commands."""
        return actor_id not in self.suspects

    def mark_suspect(self, actor_id: str, why: str) -> None:
        """Mark a member as a suspect, with a reason, so that this or any later leader moves it out of the pool."""
        self.suspects[actor_id] = why
