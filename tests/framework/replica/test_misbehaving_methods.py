"""Calls that take long, never end, end their process, or can not be read any more: on replicas without Ray."""

import importlib
import shutil
import sys
import threading
from contextlib import contextmanager
from functools import partial

import pytest

import rayrdma
from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, pack
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.persistence.ownership import begin_epoch
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.storage.paths import actor_path_of
from tests.framework import hard_shop
from tests.framework.persistence.test_storing import begin, log_of, spec_of
from tests.leftovers import wait_for


def restored(place):
    spec = spec_of(place, hard_shop.HardShop)
    return begin_epoch(spec, spec.storage)


@contextmanager
def held(spec):
    """A replica, and a function that calls it."""
    with log_of(spec) as folder:
        replica, callers = (
            LocalReplica(folder, spec, partial(folder.membership.claim_id, process=0)),
            SessionPool("shop", LocalDialer(folder)),
        )
        try:
            yield replica, lambda method, arguments=NO_ARGUMENTS: result(callers.call(method, arguments, False))
        finally:
            replica.leave()


@pytest.mark.slow
def test_a_restore_leaves_out_no_call_whose_arguments_lack_their_module(tmp_path, monkeypatch):
    (module := tmp_path / "amounts.py").write_text("class Amount(int): pass")
    monkeypatch.syspath_prepend(tmp_path)
    five = pack([importlib.import_module("amounts").Amount(5)])
    with held(restored(tmp_path)) as (_, call):
        with pytest.raises(ModuleNotFoundError, match="the call was not executed"):
            call("sell", five.replace(b"amounts", b"unknown"))
        assert call("sell", five) == 5
    del sys.modules["amounts"]
    module.rename(tmp_path / "unknown.py")
    with pytest.raises(rayrdma.EnvironmentProblem, match="No module named 'amounts'; reinstall the missing module"):
        restored(tmp_path)
    shutil.copy(tmp_path / "unknown.py", module)
    assert begin(spec_of(tmp_path, hard_shop.HardShop))[1] == 5, "and what was refused stays so"


def test_the_status_names_a_method_that_does_not_return(tmp_path):
    with held(restored(tmp_path)) as (replica, call):
        with hard_shop.door:
            (caller := threading.Thread(target=call, args=("enter",))).start()
            trouble = wait_for(lambda: replica.reporter.status().trouble, "the method to be named")
        caller.join()
    assert trouble.startswith(f"all calls wait for HardShop.enter, at {hard_shop.__file__}:")


@pytest.mark.slow
def test_a_message_that_a_whole_cluster_never_got_past_is_held_back(tmp_path):
    with held(restored(tmp_path)) as (_, call):  # which has no dispatcher
        call("remind")
    assert not restored(tmp_path).storage.stuck
    spec = restored(tmp_path)
    assert not spec.storage.stuck, "no replica has run since the previous restore"
    with held(spec) as (_, call):
        call("sell", pack([1]))
    assert [restored(tmp_path).storage.stuck for _ in range(2)] == [True, True]


@pytest.mark.live
def test_a_folder_under_another_name_is_not_taken_for_its_original(on_ray, tmp_path):
    restored(tmp_path)
    shutil.copytree(actor_path_of(tmp_path, "shop"), actor_path_of(tmp_path, "copy"))
    with pytest.raises(rayrdma.EnvironmentProblem, match="has the files of 'shop'; to copy an actor, use"):
        rayrdma.get_actor("copy", storage_path=tmp_path)


def test_a_thread_may_hurry_a_replica_while_another_one_steps_it(tmp_path):
    """It once put back a wait that the other thread had just ended, and the task was woken a second time."""
    spec = restored(tmp_path)
    with held(spec) as (leader, call):
        call("sell", pack([1]))
        follower = LocalReplica(
            leader._supervisor.log_dir, spec, partial(leader._supervisor.log_dir.membership.claim_id, process=1)
        )
        process = follower._supervisor.incarnation.process
        try:
            wait_for(lambda: follower.leader == 0 and process._pollers, "it to follow")
            with follower._supervisor.lock:
                process.poll_now()
                sys.setprofile(lambda frame, event, argument: event == "return" and process.step())  # the other thread
                process.poll_now()
                sys.setprofile(None)
                assert process._pollers
                assert not any(change.done for _, change, _ in process._pollers)
        finally:
            sys.setprofile(None)
            follower.leave()
