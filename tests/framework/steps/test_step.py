"""Rule S1: what holds for every form of step."""

import asyncio
import inspect
import json
import logging
import socket
import sys
import threading
import traceback
from unittest.mock import Mock

import pytest
import ray
import tenacity

import rayrdma
from rayrdma import UsageError
from rayrdma.framework.steps import answers
from rayrdma.testing import SimulatedCluster
from tests.framework.outside.callees import Account, Async, Plain, create, double
from tests.framework.steps.samples import count, do, do_async, each_form, note, note_later

SEEN = []


class Refused(Exception):
    def __init__(self, *, status):
        super().__init__(f"status {status}")
        self.status = status
        self.connection = threading.local()


def refuse():
    raise Refused(status=503)


def parse():
    return json.loads("{")


def closed_socket():
    with socket.socket() as connection:
        return connection


@tenacity.retry(wait=tenacity.wait_fixed(60))
@rayrdma.step
async def third_time_lucky():
    if count("try") < 3:
        raise ConnectionError
    return "lucky"


@rayrdma.step
def remember(value):
    SEEN.append(value)


class Remembering:
    def add(self, value):
        remember(value)


@pytest.mark.slow
@each_form
def test_no_replica_or_restore_repeats_a_step_or_its_output(cluster, runs, form, capsys, caplog):
    def speak(label):
        print("printed")
        logging.getLogger("user").warning("logged")
        return count(label)

    async def adds(self, label):
        self.kept.append(await form(self, speak, label))

    actor = create(Async, [], name="it")
    for label in "abc":
        actor.wait(adds, label)
        cluster.kill_leader(actor)
    cluster.restart()
    assert (actor.get(), runs) == ([1, 2, 3], [*"abc"])
    assert not actor.status().nondeterministic
    assert capsys.readouterr().out.count("printed") == caplog.messages.count("logged") == 3


@each_form
def test_a_step_gets_copies(cluster, form):
    actor = create(Async, [1, 2])
    assert actor.wait(lambda self: form(self, list.pop, self.kept)) == 2
    assert actor.get() == [1, 2]


@pytest.mark.sampled
@each_form
def test_an_exception_arrives_as_itself_with_its_traceback(cluster, form):
    async def catches(self, function):
        try:
            await form(self, function)
        except Exception as error:
            return type(error).__name__, getattr(error, "status", None), traceback.format_exc()

    actor = create(Async)
    *facts, text = actor.wait(catches, refuse)
    assert facts == ["Refused", 503]
    assert "raise Refused(status=503)" in text
    assert 'json.loads("{")' in actor.wait(catches, parse)[2]
    with pytest.raises(Refused, match="in refuse"):
        actor.wait(form, refuse)
    with pytest.raises(RuntimeError, match=r"raised SystemExit\(3\)"):
        actor.wait(form, sys.exit, 3)


@pytest.mark.sampled
@each_form
def test_a_result_that_cannot_be_logged_is_refused(cluster, form, monkeypatch):
    monkeypatch.setattr(answers, "MAX_RESULT_BYTES", 1 << 20)
    actor = create(Async)
    with pytest.raises(UsageError, match=r"has run, but .*socket.*; return plain data"):
        actor.wait(form, closed_socket)
    with pytest.raises(UsageError, match="takes 2 MiB, and the limit is 1; write it to a file"):
        actor.wait(form, lambda: [bytes(2 << 20)])
    with pytest.raises(UsageError, match="returned a coroutine; make it async def"):
        actor.wait(form, asyncio.sleep, 0)


def test_a_step_may_block_for_tasks_and_other_actors(cluster):
    def pays(account):
        return account.add(ray.get(double.remote(2))), asyncio.run(do_async(abs, -1))

    account = create(Account)
    actor = create(Async, account)
    assert actor.run(lambda self: do(pays, self.kept)) == (104, 1)
    assert actor.wait(lambda self: do.remote(pays, self.kept)) == (108, 1)
    with pytest.raises(ValueError, match="not enough money"):
        actor.run(lambda self: do(lambda account: ray.get(account.add.remote(-999)), self.kept))
    assert not actor.status().nondeterministic


def test_only_an_awaited_step_may_call_its_own_actor(cluster):
    actor = create(Async, 7, name="it")
    for call in lambda own: own.get(), lambda own: own.get.remote(), rayrdma.Handle.status, rayrdma.Handle.stop:
        with pytest.raises(UsageError, match="cannot call its own actor"):
            actor.run(lambda self, call: do(lambda: call(rayrdma.get_actor("it"))), call)
    assert actor.wait(lambda self: do.remote(lambda: rayrdma.get_actor("it").get())) == 7


def test_a_step_is_an_ordinary_function_outside_and_in_a_read(cluster, runs):
    assert note("outside") == 1
    assert cluster.run(note_later("awaited")) == [2]
    assert ray.get(note_later.remote("task")) == 3
    actor = create(Plain)
    assert actor.look(lambda self: note("read")) == 4
    calls = [actor.keep.remote(bool), actor.look.remote(lambda self: note("read behind a write"))]
    assert ray.get(calls) == [None, 5]
    cluster.advance(2)
    assert len(runs) == 5
    assert not actor.status().nondeterministic


def test_the_check_of_globals_does_not_enter_a_step(cluster, caplog):
    create(Remembering).add(1)
    assert not caplog.text


@pytest.mark.slow
def test_a_decorator_outside_a_step_retries_it_durably(cluster, runs):
    actor = create(Async)
    call = actor.wait.remote(lambda self: third_time_lucky())
    cluster.advance(30)
    cluster.kill_leader(actor)
    assert (ray.get(call), len(runs)) == ("lucky", 3)


@each_form
def test_the_message_of_a_failed_step_is_printed_once(cluster, form):
    with pytest.raises(ValueError, match="invalid literal") as failure:
        create(Async).wait(form, int, "seven")
    text = "".join(traceback.format_exception(failure.value))
    assert (text.count("ValueError: invalid literal"), text.count("return function(*args)")) == (1, 1)


def test_a_pool_refuses_steps(cluster, runs):
    actor = rayrdma.replicated(Plain).options(pool="shared").remote()
    for call in lambda self: note(1), lambda self: note.remote(1):
        with pytest.raises(UsageError, match="create the actor without pool="):
            actor.run(call)
    assert not runs


class Recording:
    def record(self):
        self.noted = note(1)


def test_a_pool_does_not_take_a_refused_step_for_nondeterminism(cluster, runs):
    actor = rayrdma.replicated(Recording).options(pool="shared").remote()
    with pytest.raises(UsageError, match="create the actor without pool="):
        actor.record()
    assert not actor.status().nondeterministic


def numbers():
    yield 1


@pytest.mark.parametrize(
    ("function", "remedy"),
    [
        (Plain.run, "top level of a module"),
        (staticmethod(Plain.run), "top level of a module"),
        (Plain().run, "top level of a module"),
        (lambda: 1, "top level of a module"),
        (numbers, "return a list"),
        (Plain, "directly on a def"),
        (None, "directly on a def"),
    ],
)
def test_only_a_plain_function_can_be_a_step(function, remedy):
    with pytest.raises(UsageError, match=remedy):
        rayrdma.step(function)


def test_a_closure_cannot_be_a_step():
    with pytest.raises(UsageError, match="top level of a module"):

        @rayrdma.step
        def nested():
            pass


def test_a_step_looks_like_its_function():
    assert str(inspect.signature(note)) == "(label, seconds=0)"
    assert (inspect.iscoroutinefunction(note_later), inspect.iscoroutinefunction(note)) == (True, False)


def test_a_replacement_ends_with_its_cluster():
    mock = Mock(return_value="mocked")
    with SimulatedCluster() as cluster:
        cluster.replace_step(do_async, mock)
        assert create(Async).wait(lambda self: do_async(abs, -1)) == "mocked"
        with pytest.raises(UsageError, match=r"needs a function with @rayrdma\.step"):
            cluster.replace_step(abs, mock)
        with pytest.raises(UsageError, match="is not async"):
            cluster.replace_step(do, asyncio.sleep)
    mock.assert_called_once_with(abs, -1)
    with SimulatedCluster():
        assert create(Async).wait(lambda self: do_async(abs, -1)) == 1


@rayrdma.step
async def spawn():
    await asyncio.create_subprocess_exec("true")


def test_real_io_in_a_simulated_step_names_the_remedy(cluster):
    with pytest.raises(UsageError, match=r"use cluster\.replace_step"):
        create(Async).wait(lambda self: spawn())


class Lookup(Exception):
    def __getattr__(self, name):
        raise KeyError(name)


def throw(make):
    raise make()


@pytest.mark.sampled
@each_form
def test_every_exception_becomes_an_answer(cluster, form):
    actor = create(Async)
    for make, text in (Lookup, "Lookup"), (BaseException, "raised BaseException"):
        with pytest.raises((RuntimeError, Lookup)) as caught:  # newer Pythons can format a Lookup
            actor.wait(form, throw, make)
        assert text in repr(caught.value)
    with pytest.RaisesGroup(Refused):
        actor.wait(form, throw, lambda: ExceptionGroup("several", [Refused(status=1)]))
    assert not actor.status().nondeterministic
