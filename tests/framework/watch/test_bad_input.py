"""The hook beside other tools, and in actors that cannot afford a flagged call. Each is right, or names a remedy."""

import asyncio
import bdb
import copy
import cProfile
import ctypes
import os
import sys
import traceback
from contextlib import contextmanager, suppress
from functools import reduce
from types import FunctionType
from unittest.mock import patch

import pytest

import rayrdma
from rayrdma.framework.core.serde.collector import without_collections
from rayrdma.framework.core.state_machine.events import HOOK_REPLACERS, IS_LOST_IN_OVERFLOW, get_hook
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.watch.hook import ProfileHook
from rayrdma.testing import SimulatedCluster

LIBC = ctypes.CDLL(None)
seen, chain = [], []


def depth_of(count):
    return depth_of(count - 1) + 1 if count else 0


class Debugger(bdb.Bdb):
    """Steps through all code."""

    def __init__(self):
        super().__init__()
        self.functions = set()

    def user_line(self, frame):
        self.functions.add(frame.f_code.co_name)


@contextmanager
def debugger():
    tool = Debugger()
    tool.reset()
    sys.settrace(tool.trace_dispatch)
    try:
        yield
    finally:
        sys.settrace(None)
    assert "act" in tool.functions


@contextmanager
def profiler():
    with cProfile.Profile() as tool:
        yield
        os.getloadavg()
    assert any("getloadavg" in str(entry.code) for entry in tool.getstats())


@contextmanager
def coverage():
    tool = pytest.importorskip("coverage").Coverage(data_file=None, config_file=False, include=[__file__])
    tool.start()
    try:
        yield
    finally:
        tool.stop()
    assert Worker.act.__code__.co_firstlineno + 1 in tool.get_data().lines(__file__)


class Worker:
    def __init__(self):
        self.calls, self.lock = [], None

    def act(self, how):
        self.calls.append(how)
        if how == "keep":
            seen.append(1)
        elif isinstance(how, int):
            os.write(how, b"x")
        return len(self.calls)

    def draw(self, _):
        return LIBC.rand()

    async def draw_later(self):
        library = LIBC
        await asyncio.sleep(0)
        return library.rand()

    def through_rayrdma(self, how):
        return without_collections(self.act, how)

    def profiled(self, how):
        with cProfile.Profile():
            return self.act(how)

    def replacing(self, how):
        sys.setprofile(lambda *_: None)
        return self.act(how)

    def replacing_for_a_while(self, how):
        previous = sys.getprofile()
        sys.setprofile(None)
        try:
            return self.act(how)
        finally:
            sys.setprofile(previous)

    def overflowing(self, how):
        with suppress(RecursionError):
            self.descend(-1, "")
        return self.act(how)

    def converting(self, how):
        try:
            copy.deepcopy(reduce(lambda rest, _: [rest], range(3000), []))
        except RecursionError:
            self.act(how)
            raise ValueError("too deep") from None

    def unwinding(self, how):
        try:
            self.unwinding(how)
        except RecursionError:
            self.act(how)

    def count_depth(self):
        self.calls.append(0)
        self.count_depth()

    def remove_hook(self, how):
        with suppress(KeyboardInterrupt), patch.object(ProfileHook, "on_builtin", side_effect=KeyboardInterrupt):
            abs(0)
        self.act(how)
        raise SystemExit

    @rayrdma.read
    def read_depth(self, depth):
        try:
            return depth_of(depth)
        except RecursionError:
            self.calls.append(depth)

    def descend(self, depth, how):
        return self.descend(depth - 1, how) if depth else self.act(how)

    def measure(self, _):
        return len(chain)

    def spoil(self, is_spoilt, descriptor=None):
        self.lock = (each for each in ()) if is_spoilt else None
        return descriptor and self.act(descriptor)

    def share(self, is_shared, descriptor=None):
        return is_shared and (self.act("keep"), self.act(descriptor))


class PoolWorker(Worker):
    draw_later = None


@pytest.fixture
def file(tmp_path):
    with (tmp_path / "effects").open("wb") as opened:
        yield opened.fileno()


def verdict(method, how):
    watch = ProfileHook(execution := Execution())
    watch.run(Worker, getattr(Worker(), method), (how,), {})
    return "refused" if watch.undo_changes() else "flagged" if execution.effect else "replayed"


@pytest.mark.versions
@pytest.mark.parametrize("tool", [debugger, profiler, coverage])
def test_a_tool_changes_no_verdict_and_keeps_working(tool, file):
    with tool():
        verdicts = [*(verdict("act", how) for how in ("", file, "keep")), verdict("draw", "")]
    assert verdicts == ["replayed", "flagged", "refused", "flagged"]


@pytest.mark.versions
@pytest.mark.parametrize("install", [sys.settrace, sys.setprofile])
def test_a_call_from_the_prompt_of_a_debugger_is_watched(install, file):
    verdicts = []

    def prompt(*_):
        install(None)
        verdicts.extend(verdict("act", how) for how in ("", file, "keep"))

    install(prompt)
    Worker()
    assert verdicts == ["replayed", "flagged", "refused"]


@pytest.mark.versions
def test_what_rayrdma_calls_for_its_own_work_is_not_watched():
    # Once a hook has skipped a function, that may send events. A copy sends none.
    unseen = FunctionType(without_collections.__code__.replace(), without_collections.__globals__)
    with patch.multiple(sys.modules[__name__], seen=[], without_collections=unseen):
        assert [verdict(method, "keep") for method in ("through_rayrdma", "act")] == ["replayed", "refused"]


@pytest.fixture
def _removed_profiler():
    yield
    sys.setprofile(None)


@pytest.mark.versions
@pytest.mark.usefixtures("_removed_profiler")
@pytest.mark.parametrize("method", ["profiled", "replacing", "replacing_for_a_while", "overflowing"])
def test_a_method_cannot_hide_a_change_by_replacing_the_hook(method, monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "seen", [])
    assert (verdict(method, "keep"), get_hook()) == ("refused", None)


@pytest.mark.versions
def test_no_depth_of_the_stack_hides_a_change():
    room = sys.getrecursionlimit() - len(traceback.extract_stack())
    for depth in range(room - 80, room):
        watch = ProfileHook(Execution())
        with patch.object(sys.modules[__name__], "seen", []):
            with suppress(RecursionError):
                watch.run(Worker, Worker().descend, (depth, "keep"), {})
            change = watch.undo_changes()
            assert change if IS_LOST_IN_OVERFLOW and seen else not seen, depth
            assert IS_LOST_IN_OVERFLOW or not change or "the global seen" in change, depth


@pytest.mark.versions
@pytest.mark.parametrize("method", ["overflowing", "converting", "unwinding"])
def test_a_method_is_still_watched_after_a_recursion_error(method):
    for how in "", "keep", "keep":
        watch = ProfileHook(execution := Execution())
        with patch.object(sys.modules[__name__], "seen", []):
            with suppress(ValueError):
                watch.run(Worker, getattr(Worker(), method), (how,), {})
            change = watch.undo_changes()
            if IS_LOST_IN_OVERFLOW:
                assert "RecursionError on Python 3.11, so any later change outside self remains" in change
            elif how:
                assert (change.partition(",")[0], seen) == ("the global seen", [])
            else:
                assert (change, execution.effect.partition(",")[0]) == ("", "reaches the recursion limit")


@pytest.mark.versions
def test_a_call_that_catches_an_interrupt_is_refused_whatever_it_raises():
    watch = ProfileHook(Execution())
    with pytest.raises(SystemExit):
        watch.run(Worker, Worker().remove_hook, ("",), {})
    assert "catching an interrupt" in watch.undo_changes()


@pytest.mark.world
@pytest.mark.versions
def test_a_runaway_recursion_raises_its_error_and_leaves_one_state():
    limit = sys.getrecursionlimit()
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Worker).remote()
        with pytest.raises(rayrdma.UsageError if IS_LOST_IN_OVERFLOW else RecursionError):
            actor.count_depth()
        count = actor.act("")
        assert count == 1 if IS_LOST_IN_OVERFLOW else count > limit / 2
        cluster.kill_leader(actor)
        assert (actor.act(""), sys.getrecursionlimit()) == (count + 1, limit)


@pytest.mark.world
@pytest.mark.versions
def test_a_read_cannot_change_the_state_after_a_recursion_error():
    with SimulatedCluster():
        actor = rayrdma.replicated(Worker).remote()
        assert [actor.read_depth(50) for _ in range(4)] == [50] * 4  # so that the next read is not due
        with pytest.raises(rayrdma.UsageError, match=r"read-only but changes Worker\.calls"):
            actor.read_depth(-1)
        assert actor.act("") == 1


def test_a_deeply_nested_global_can_be_read(monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "chain", reduce(lambda rest, _: [{"rest": rest}], range(5000), []))
    assert verdict("measure", "") == "replayed"


@pytest.mark.versions
def test_each_step_of_a_coroutine_that_holds_a_client_is_flagged():
    coroutine, watch = Worker().draw_later(), ProfileHook(execution := Execution())
    for _ in range(2):
        execution.effect = ""
        with suppress(StopIteration):
            watch.run(Worker, coroutine.send, (None,), {})
        watch.undo_changes()
        assert execution.effect


@pytest.mark.world
@pytest.mark.versions
@pytest.mark.usefixtures("_removed_profiler")
def test_a_method_that_sets_a_profile_function_runs_once_or_gets_a_remedy(file):
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Worker).remote()
        if HOOK_REPLACERS:
            with pytest.raises(rayrdma.UsageError, match=r"changes the profile hook, .*; use a sampling profiler"):
                actor.replacing(file)
        else:
            actor.replacing(file)
        cluster.kill_leader(actor)
        assert (actor.act(""), os.fstat(file).st_size) == (1 if HOOK_REPLACERS else 2, 1)


@pytest.mark.world
@pytest.mark.parametrize("replicas", [1, 3])
def test_an_effect_happens_once_with_only_one_replica_left(replicas, file):
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(replicas=replicas)(Worker).options(name="worker").remote()
        for _ in range(5):
            actor.act("")
        for process in [process for process, replica in cluster._replicas if not replica.is_leader]:
            cluster._world.kernel.kill(process)
        actor.act(file)
        with pytest.raises(rayrdma.UsageError, match="changes the global seen"):
            actor.act("keep")
        cluster.kill_leader(actor)
        assert (actor.act(""), os.fstat(file).st_size) == (7, 1)


@pytest.mark.world
@pytest.mark.parametrize("pool", [None, "pool"])
@pytest.mark.parametrize(
    ("method", "reason"), [("spoil", r"Worker\.lock cannot be copied.*; create it"), ("share", "the global seen")]
)
def test_an_unknown_call_that_is_refused_without_a_savepoint_runs_once(method, reason, pool, file):
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(pool=pool)(PoolWorker if pool else Worker).remote()
        for _ in range(5):  # so that the next call is not due
            getattr(actor, method)(False)
        with pytest.raises(rayrdma.RayrdmaError, match=f"{reason}.*except for its I/O"):
            getattr(actor, method)(True, file)
        assert (actor.act(""), os.fstat(file).st_size) == (1, 1)
        cluster.kill_leader(actor)
        assert actor.act("") == 2


@pytest.mark.world
def test_a_joined_leader_that_restarts_to_undo_a_call_raises_the_refusal(file):
    with SimulatedCluster(storage=False):
        actor = rayrdma.replicated(Worker).remote().join(leads=True)
        for _ in range(5):  # so that the next call is not due
            actor.share(False)
        with pytest.raises(rayrdma.UsageError, match="the global seen"):
            actor.share(True, file)
        assert os.fstat(file).st_size == 1
