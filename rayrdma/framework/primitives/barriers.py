"""`Barrier`, which blocks a fixed number of parties across a cluster until all of them have arrived."""

from __future__ import annotations

import contextlib
import inspect
import uuid
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from threading import BrokenBarrierError
from typing import Unpack

import ray

from rayrdma.framework.api.decorator import read
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.core.state_machine.context import forbid_in_method, lease_seconds_left, now
from rayrdma.framework.primitives.base import Options, Primitive, deadline_after, until_true
from rayrdma.framework.primitives.claims import Claim, Cleanup
from rayrdma.framework.primitives.lease_renewer import LeaseRenewer, Renewal
from rayrdma.framework.primitives.steps import Step, Steps, run, run_async
from rayrdma.model.errors import require_integer
from rayrdma.process_state import per_process_cache
from rayrdma.system.steady_clock import monotonic

PARTY_LEASE_S = 3.0
"""How long a waiting party still counts after its last heartbeat, in seconds. After that it is presumed dead."""
NO_PLACE = -1
"""The index given to a party that arrives when the current round is full, and so must wait for the next round."""


class Gate:
    """The replicated state of a `Barrier`.

    The barrier opens once per round, when all parties have arrived. A party is identified by a string. Within a round
    each party has a *place*: its index from 0 to ``parties`` - 1, which `Barrier.wait` returns.
    """

    def __init__(self, parties: int) -> None:
        self.parties = parties
        self.round = 0
        self.waiting: dict[int, tuple[str, float]] = {}  # place -> (party, log time at which its heartbeat expires)
        self.acts = ""  # the last party to arrive, while it runs the barrier's action; otherwise empty
        # Party -> (round, place), for parties that were released but may not have learned it yet.
        self.unheard: dict[str, tuple[int, int]] = {}
        self.broken = False
        # The most recent rounds that ended by an abort, a reset or a timeout.
        self.failed: deque[int] = deque(maxlen=1_000)

    def arrive(self, party: str, acts: bool = False) -> tuple[int, int]:
        """Register a party as waiting, or renew its heartbeat, and return its round and place.

        The barrier opens if this party completes the round and has no action to run.

        Args:
            party: the party's id.
            acts: whether the party has an action. If so and it arrives last, the barrier stays closed until the party
                has run the action and called `open`.
        Raises:
            BrokenBarrierError: the barrier is broken.
        """
        if self.broken:
            raise BrokenBarrierError
        # The party's task was killed before it learned of its release, and Ray has retried it. Repeat the result.
        if party in self.unheard:
            return self.unheard[party]
        self._expire()
        round, places = self.round, {who: place for place, (who, _) in self.waiting.items()}
        free = set(range(self.parties)) - set(self.waiting)
        # The round is full and stays closed only until the action has finished, so wait for the next round.
        if party not in places and not free:
            return round + 1, NO_PLACE
        place = places[party] if party in places else min(free)
        self.waiting[place] = party, now() + PARTY_LEASE_S
        if len(self.waiting) == self.parties and not self.acts:
            if acts:
                self.acts = party
            else:
                self.open(round)
        return round, place

    def stay(self, party: str, round: int, place: int, acts: bool = False) -> int:
        """Renew a waiting party's heartbeat, and return its place.

        The place may change if the party was presumed dead meanwhile. If ``round`` is over, record that the party has
        learned the outcome instead.
        """
        if self.round != round:
            self.unheard.pop(party, None)
            return place
        return self.arrive(party, acts)[1]

    def hear(self, party: str, round: int, place: int, acts: bool = False) -> tuple[bool, int]:
        """Renew a party's heartbeat as `stay` does. Return whether ``round`` has opened, and the party's place."""
        return self.is_open(round), self.stay(party, round, place, acts)

    @read
    def is_to_act(self, party: str) -> bool:
        """Return whether all parties have arrived and this one must now run the action."""
        return self.acts == party

    def open(self, round: int) -> None:
        """Release the waiting parties and start the next round. Do nothing if ``round`` is not the current round."""
        if self.round == round:
            self.unheard = {who: (round, place) for place, (who, _) in self.waiting.items()}
            self.round, self.waiting, self.acts = round + 1, {}, ""

    def leave(self, party: str) -> None:
        """Stop counting a party whose wait was interrupted."""
        self._retain(lambda who, _: who != party)

    def _expire(self) -> None:
        self._retain(lambda _, until: lease_seconds_left(until, PARTY_LEASE_S) > 0)

    def _retain(self, stays: Callable[[str, float], bool]) -> None:
        self.waiting = {place: entry for place, entry in self.waiting.items() if stays(*entry)}
        if self.acts not in {who for who, _ in self.waiting.values()}:
            self.acts = ""

    @read
    def is_open(self, round: int) -> bool:
        """Return whether the barrier has opened for ``round``. Raise BrokenBarrierError if that round failed."""
        if round in self.failed:
            raise BrokenBarrierError
        return self.round > round

    def give_up(self, round: int) -> bool:
        """Handle a party's timeout: break the barrier if ``round`` is not over. Return whether that round opened."""
        if self.round > round:
            return round not in self.failed
        self.set(broken=True)
        return False

    def set(self, broken: bool) -> None:
        """Fail the current round, if any party is waiting, and mark the barrier as broken (abort) or intact (reset)."""
        if self.waiting:
            self.failed.append(self.round)
            self.round += 1
        self.broken, self.waiting, self.acts, self.unheard = broken, {}, "", {}

    def state(self) -> tuple[int, bool]:
        """Return the number of waiting parties, and whether the barrier is broken."""
        self._expire()
        return len(self.waiting), self.broken


class Barrier(Primitive):
    """A barrier for the processes of a cluster, with the interface of `threading.Barrier`.

    A party that dies while it waits stops counting as arrived within 3 seconds.

    Args:
        parties: the number of callers that must be in `wait` before all of them are released.
        name: the name under which other processes find the barrier. It is created if the name is free. None creates a
            new, unnamed barrier.
        action: a function that the last party to arrive calls before any party is released. None means no action.
        timeout: the default timeout of `wait`, in seconds. None waits indefinitely.
        namespace: the namespace of ``name``. None means this job's Ray namespace.
        storage_path: the directory or bucket in which a named barrier is stored. None uses the job's default (see
            `rayrdma.init`), and an empty string turns storage off.
        **options: ``pool``, ``ttl`` and the other `Options` that all primitives accept.
    Raises:
        UsageError: ``parties`` is not a positive integer, or the name belongs to an actor of another class or to a
            barrier with a different number of parties.
    """

    _replicated = Gate

    def __init__(
        self,
        parties: int,
        name: str | None = None,
        action: Callable[[], object] | None = None,
        timeout: float | None = None,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        **options: Unpack[Options],
    ) -> None:
        parties = require_integer(parties, "the number of parties of a Barrier", least=1)
        self._get_or_create(name, namespace, storage_path, options, parties)
        self.parties, self._action, self._timeout = parties, action, timeout

    def wait(self, timeout: float | None = None) -> int:
        """Block until all parties have called `wait`.

        If a Ray task is killed while it waits and Ray retries it, the retry counts as the same party. A party whose
        wait is interrupted by an exception no longer counts.

        Args:
            timeout: the maximum seconds to wait, after which the barrier breaks for all parties. None uses the
                ``timeout`` given to the constructor.
        Returns:
            An index from 0 to ``parties`` - 1, which is different for each party.
        Raises:
            BrokenBarrierError: the barrier is broken or was reset, because a party timed out, `abort` or `reset` was
                called, or the action raised an exception. The party that ran the action gets that exception instead.
            UsageError: called from a replicated method.
        """
        forbid_in_method("wait for another actor")
        party = _current_task_id() or uuid.uuid4().hex
        claim = self._claim_place(party)
        try:
            return run(self._wait_steps(claim, party, timeout))
        except BaseException:
            claim.roll_back()
            raise

    async def wait_async(self, timeout: float | None = None) -> int:
        """Wait for all parties as `wait` does, without blocking the event loop.

        Each concurrent call is a party of its own, and a cancelled call no longer counts. If this party arrives last,
        it calls the barrier's action on the event loop, and awaits the result if it is awaitable.
        """
        forbid_in_method("wait for another actor")
        with _async_party(self._actor._info.name) as party:
            claim = self._claim_place(party)
            try:
                return await run_async(self._wait_steps(claim, party, timeout))
            except BaseException as error:
                await claim.roll_back_async(error)
                raise

    def _claim_place(self, party: str) -> Claim:
        return Claim(self._actor, lambda _: self._call("leave", party), repeatable=True)

    def _wait_steps(self, claim: Claim, party: str, timeout: float | None) -> Steps[int]:
        deadline = deadline_after(self._timeout if timeout is None else timeout)
        acts = () if self._action is None else (True,)
        round, place = yield claim.step("arrive", party, *acts)
        opened, event = False, until_true("is_open", round, in_turn=False)
        while not opened:
            if self._action is not None and (yield self._step("is_to_act", party)):
                args = self._action, party, round, place
                yield Step(partial(self._run_action, *args), partial(self._run_action_async, *args))
                yield self._step("open", round)
            next_heartbeat = min(deadline, monotonic() + PARTY_LEASE_S / 3)
            opened, place = yield claim.step("hear", party, round, place, *acts, event=event, until=next_heartbeat)
            # If the round opens just before `give_up`, the next `hear` records that this party has been released.
            if not opened and monotonic() >= deadline and not (yield self._step("give_up", round)):
                raise BrokenBarrierError
        return int(place)

    def _run_action(self, action: Callable[[], object], party: str, round: int, place: int) -> None:
        with self._heartbeats(party, round, place):
            try:
                action()
            except BaseException:
                self.abort()
                raise

    async def _run_action_async(self, action: Callable[[], object], party: str, round: int, place: int) -> None:
        with self._heartbeats(party, round, place):
            try:
                if inspect.isawaitable(result := action()):
                    await result
            except BaseException as error:
                await Cleanup(self._actor, self.abort).wait_async(error)
                raise

    @contextlib.contextmanager
    def _heartbeats(self, party: str, round: int, place: int) -> Iterator[None]:
        """Send a party's heartbeats in the background, while the party runs the action."""

        def stay(party: str, seconds: float) -> bool:
            try:
                return self._heartbeat(seconds, "stay", party, round, place, True) is not None
            except BrokenBarrierError:
                return False

        presence = LeaseRenewer()
        try:
            presence.begin(party, Renewal(self._actor._info.spec.origin, PARTY_LEASE_S, stay))
            yield
        finally:
            presence.end(party)

    def abort(self) -> None:
        """Break the barrier. Current and future calls to `wait` raise BrokenBarrierError until `reset` is called."""
        self._call("set", True)

    def reset(self) -> None:
        """Return the barrier to its empty, unbroken state. Parties that are waiting raise BrokenBarrierError."""
        self._call("set", False)

    @property
    def n_waiting(self) -> int:
        """The number of parties that are currently waiting."""
        waiting: int = self._call("state")[0]
        return waiting

    @property
    def broken(self) -> bool:
        """Whether the barrier is broken, by a timeout, a failed action or `abort`."""
        broken: bool = self._call("state")[1]
        return broken

    def _summary(self) -> str:
        waiting, broken = self._call_for_repr("state")
        return "broken" if broken else f"waiters={waiting}/{self.parties}"


@per_process_cache(maxsize=4096)
def _used_parties(barrier: str, task: str) -> dict[str, object]:
    """Return the party ids that a Ray task cannot use at a barrier now, each with a marker of the call that took it."""
    return {}


@contextlib.contextmanager
def _async_party(barrier: str) -> Iterator[str]:
    """Provide the party id for one call of `Barrier.wait_async`.

    The coroutines of one Ray task need different ids, but a retry of the task must get the same ids again. Each call
    therefore takes the task's lowest unused number. The id of a call that raises is not reused, because the barrier may
    have released that party, and would let the next call with its id pass without waiting.
    """
    if (task := _current_task_id()) is None:
        yield uuid.uuid4().hex
        return
    used, marker = _used_parties(barrier, task), object()
    parties = (f"{task}/{number}" for number in count())
    party = next(party for party in parties if used.setdefault(party, marker) is marker)
    yield party
    del used[party]


def _current_task_id() -> str | None:
    """Return the id of the Ray task that runs on this thread, or None outside a task. Retries keep the same id."""
    if forks.parent_had_ray or not ray.is_initialized():
        return None
    context = ray.get_runtime_context()
    return context.get_task_id() if context.worker.mode == ray.WORKER_MODE else None
