"""Fencing tokens never repeat or fall, whatever happens to the lock's state."""

from __future__ import annotations

import copy
import pickle
from collections import deque
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import rayrdma
from rayrdma.framework.caller.refs.pooled_ref import PooledRef
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.persistence.backups import back_up, restore
from rayrdma.framework.primitives import base, lock_state, locks
from rayrdma.framework.primitives.lock_state import Leases
from rayrdma.framework.primitives.queue_state import Items
from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.laboratory.mutants.mutant import mutate
from rayrdma.testing.world.world import World

pytest_plugins = ["tests.framework.nearby"]
START_S = 1_800_000_000


def call(machine: ActorMachine, seconds: float, method: str, *args: Any) -> Any:
    return unpack(machine.call(method, pack(args), Moment(int((START_S + seconds) * 1e9), 0)))


def token_at(machine: ActorMachine, seconds: float, log: str) -> int:
    token: int = call(machine, seconds, "acquire_fenced", log, "me", 1.0, None, 0)[0]
    assert call(machine, seconds, "release", "me")
    return token


def token_of(lock: rayrdma.Lock) -> int:
    with lock as token:
        return token


@pytest.mark.parametrize("restored_at", [100.0, 2.0], ids=["later", "with the clock set back"])
def test_tokens_rise_after_a_backup_is_restored(restored_at: float) -> None:
    check_restored_backup(Leases, restored_at)


def check_restored_backup(kind: type, restored_at: float = 100.0) -> None:
    machine = ActorMachine(kind(1))
    tokens = [token_at(machine, seconds, "first log") for seconds in (1, 2)]
    backup = copy.deepcopy(vars(machine.value))
    tokens += [token_at(machine, seconds, "first log") for seconds in range(3, 50)]
    vars(machine.value).update(backup)
    assert token_at(machine, restored_at, "second log") > max(tokens)  # A log never starts before its state's time.


def test_tokens_do_not_depend_on_the_clock_of_the_creator(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(lock_state, "now", lambda: START_S + 86_400.0)
        created_with_a_wrong_clock = ActorMachine(Leases(1))
    assert token_at(created_with_a_wrong_clock, 1, "pool") < token_at(ActorMachine(Leases(1)), 2, "pool")


def test_tokens_rise_in_a_log_whose_time_is_behind() -> None:
    check_log_that_is_behind(Leases)


def check_log_that_is_behind(kind: type) -> None:
    machine = ActorMachine(kind(1))
    assert token_at(machine, 100, "pool") < token_at(machine, 1, "a log of its own")


@pytest.mark.parametrize("mutant", read_patches(Path(__file__).with_name("leases.diff")), ids=lambda each: each.name)
def test_a_mutant_is_caught(mutant: Any) -> None:
    checks = {"restored": check_restored_backup, "behind": check_log_that_is_behind}
    kind = mutate(lock_state, mutant.name, mutant.edits, {})["Leases"]
    with pytest.raises(AssertionError, match=r"assert \d+ [<>] \d+"):
        checks[mutant.told_by](kind)


def test_a_process_gets_higher_tokens_from_a_new_lock_after_the_clock_was_set_back(near: None) -> None:
    before = token_of(rayrdma.Lock("set back"))
    again = rayrdma.Lock("set back")
    again._actor.ahead_ns = -3600 * 10**9
    assert token_of(again) > before


def test_a_repeated_grant_returns_what_the_holder_has() -> None:
    permits, items = ActorMachine(Leases(2)), ActorMachine(Items(0))
    first, second = (call(permits, 0, "acquire_fenced", log, "me", 1.0, None, 0) for log in ("lost", "restored"))
    assert (first, len(permits.value.held)) == (second, 1)
    call(items, 0, "put", [1, 2])
    assert call(items, 0, "lend", "me", 1.0) == call(items, 0, "lend", "me", 1.0) == [1]


def as_released(kind: type, **state: Any) -> ActorMachine:
    value: Any = object.__new__(kind)
    vars(value).update(state)
    return ActorMachine(pickle.loads(pickle.dumps(value)))


def test_calls_that_an_earlier_release_stored_replay_as_they_ran() -> None:
    lock = as_released(Leases, permits=1, last=7, held={"old": (7, START_S + 5.0, START_S - 5.0, "says")})
    assert call(lock, 1, "acquire", "next", 10.0, None) == (0, 4.0)
    assert call(lock, 4, "renew", "old", 10.0)
    assert call(lock, 13, "take_over", 7, "task", 10.0, None)
    assert call(lock, 23, "acquire", "next", 10.0, None) == (8, 0.0)
    jobs = as_released(Items, most=0, items=deque(["b"]), lent={"old": ("a", START_S + 5.0)})
    assert call(jobs, 1, "lend", "other", 10.0) == ["b"]
    assert call(jobs, 2, "done", "other", False)
    assert not call(jobs, 5, "renew", "old", 10.0)
    assert jobs.value.items == deque(["a", "b"])


@pytest.mark.slow
def test_tokens_rise_across_a_move_a_stop_and_a_restored_backup(clean_world: World, tmp_path: Path) -> None:
    storage, backup = tmp_path / "storage", tmp_path / "lock.backup"

    def open_lock() -> rayrdma.Lock:
        locks._highest_token.cache_clear()  # As a new process would.
        return rayrdma.Lock("fenced", storage_path=storage)

    lock = open_lock()
    tokens = [token_of(lock)]
    lock.stop(delete=True)
    lock = open_lock()
    tokens.append(token_of(lock))
    back_up(str(storage), "fenced", backup)
    tokens += [token_of(lock) for _ in range(5)]
    with lock._actor.join():
        assert not isinstance(lock._actor._info, PooledRef)
    tokens.append(token_of(lock))
    lock.stop(delete=True)
    restore(str(storage), "fenced", backup)
    lock = open_lock()
    tokens.append(token_of(lock))
    lock.stop(delete=True)
    assert tokens == sorted(set(tokens))


def test_a_token_is_stored_before_it_is_returned_despite_flush_seconds(
    clean_world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(base, "replicated", partial(rayrdma.replicated, flush_seconds=3600))
    lock = rayrdma.Lock("flushed", lease=3600, storage_path=tmp_path / "running", pool=None, replicas=1)
    assert lock._actor._info.spec.storage.flush_seconds == 3600
    token = lock.acquire()
    back_up(str(tmp_path / "running"), "flushed", tmp_path / "crash.backup")  # It has what a crash would leave.
    lock.release()
    lock.stop(delete=True)
    restore(str(tmp_path / "restored"), "flushed", tmp_path / "crash.backup")
    lock = rayrdma.Lock("flushed", storage_path=tmp_path / "restored", pool=None, replicas=1)
    lock.take_over(token)
    lock.release()
    lock.stop(delete=True)
