"""A group's memories, driven by hand: a crash is for good, and each mistake ends in one line with its remedy."""

from __future__ import annotations

import doctest
import re
import time
from pathlib import Path

import pytest

import rayrdma
from rayrdma import ACK, EnvironmentProblem, Permission, UsageError
from rayrdma.framework.node.segments import Segments
from rayrdma.protocols import ProtectedMemoryPaxos

LAMP = rayrdma.Region("lamp", registers=2, of=str, permission=rayrdma.everyone(2), register_bytes=16)
MISTAKES = [
    ("read", (3, "lamp", 0), "no memory 3 in this group; use a number from 0 to 2"),
    ("read_region", (-1, "lamp"), "no memory -1"),
    ("read", ("m0", "lamp", 0), "a memory's number must be an integer"),
    ("read", (0, "log", 0), "no region 'log' in this group; use one of 'lamp'"),
    ("read", (0, "lamp", 2), "has registers 0 to 1"),
    ("write", (0, "lamp", 0.5, "on"), "a register's number must be an integer"),
    ("read_range", (0, "lamp", 0, 0), "must be an integer >= 1"),
    ("read_range", (0, "lamp", 1, 2), "no register 2"),
    ("write", (0, "lamp", 0, "x" * 16), "of 17 bytes; use at most 16"),
    ("write", (0, "lamp", 0, 7), "cannot hold this int .*; use the type"),
    ("write", (0, "lamp", 0, object()), "cannot hold this object .*; use text"),
    ("write_range", (0, "lamp", 0, ["on", 7]), "cannot hold this int"),
    ("write_range", (0, "lamp", 0, []), "pass a list of at least one value"),
    ("write_range", (0, "lamp", 0, 7), "pass a list of at least one value"),
    ("compare_and_swap", (0, "lamp", 0, None, 7), "cannot hold this int"),
    ("compare_and_swap", (0, "lamp", 0, "x" * 16, "on"), "of 17 bytes"),
    ("change_permission", (0, "lamp", Permission(read=[2])), "names rank 2, .*; use ranks from 0 to 1"),
    ("change_permission", (0, "lamp", [0]), "is not a permission; pass rayrdma.Permission"),
]


@pytest.fixture
def group(clean_world):
    group = rayrdma.Group("lamps", processes=2, regions=[LAMP])
    yield group
    group.stop(delete=True)


def test_the_page_is_right(clean_world):
    """`tests/test_docs.py` runs it on Ray."""
    page = (Path(__file__).parents[3] / "docs/laboratory/by-hand.md").read_text(encoding="utf-8")
    (example,) = re.findall(r"```pycon\n(.*?)```", page, re.DOTALL)
    doctest.DebugRunner().run(doctest.DocTestParser().get_doctest(example, {}, "by-hand", None, 0))


@pytest.mark.parametrize("stored", [False, True], ids=["in memory", "stored"])
def test_a_mistake_is_explained_and_changes_nothing(clean_world, stored):
    path = clean_world.disk.path if stored else ""
    group = rayrdma.Group("lamps", processes=2, regions=[LAMP], storage_path=path, store_registers=stored)
    process = group.join(0).process
    for operation, arguments, message in MISTAKES:
        with pytest.raises(UsageError, match=message) as raised:
            getattr(process, operation)(*arguments)
        assert "\n" not in str(raised.value)
    assert process.read_region(0, "lamp") == (None, None)
    assert process.write(memory=0, region="lamp", register=0, value="on") is ACK
    if stored:
        with pytest.raises(UsageError, match='create the group with storage_path=""'):
            group.crash_memory(0)
    group.stop(delete=True)


def test_an_awaited_call_is_refused_before_it_takes_effect(group):
    process = group.join(0).process

    async def write():
        await process.write(0, "lamp", 0, "on")

    async def crash():
        await group.crash_memory(0)

    async def read():
        return process.read(0, "lamp", 0)

    for awaits in [write, crash] * 20:  # often enough for the interpreter to specialize the calls
        with pytest.raises(UsageError, match="call it without await"):
            awaits().send(None)
    with pytest.raises(StopIteration) as returned:
        read().send(None)
    assert returned.value.value is None


def test_an_initial_permission_names_only_ranks_of_the_group(clean_world):
    with pytest.raises(UsageError, match="names rank 1, "):
        rayrdma.Group("lamps", processes=1, regions=[LAMP])


@pytest.mark.parametrize("memory", [0, 2])
def test_a_crashed_memory_stays_crashed_and_the_group_goes_on(group, memory):
    first = group.join(0)
    assert first.agree("before", 1) == 1
    group.crash_memory(memory)
    group.crash_memory(memory)
    time.sleep(30)  # simulated seconds, in which the manager checks the group's health
    late = rayrdma.Group("lamps", processes=2).join(1)
    for member in first, late, first:
        with pytest.raises(EnvironmentProblem, match=f"^memory {memory} has crashed: .*; use another memory$"):
            member.process.read(memory, "lamp", 0)
        assert member.process.write(1, "lamp", 0, "on") is ACK
        assert (member.agree("before", 2), member.agree("after", member.rank)) == (1, 0)
    with pytest.raises(UsageError, match=f"whose memory {memory} has crashed"):
        first.run(ProtectedMemoryPaxos, "a")


def test_a_majority_cannot_be_crashed(group):
    group.crash_memory(0)
    with pytest.raises(UsageError, match=r"fewer than 2 of 3 memories, .* memories=5$"):
        group.crash_memory(1)
    with pytest.raises(UsageError, match="no memory 3"):
        group.crash_memory(3)
    assert group.join(0).agree("still", 1) == 1


def test_calls_fail_if_concurrent_crashes_take_the_majority(group, monkeypatch):
    member, crash = group.join(0), Segments.crash
    monkeypatch.setattr(Segments, "crash", lambda self, memory: (crash(self, 1), crash(self, memory)))
    group.crash_memory(0)
    with pytest.raises(EnvironmentProblem, match="majority"):
        member.agree("never", 1)


def test_a_stopped_group_says_so(group):
    process = group.join(0).process
    group.stop(delete=True)
    for use in lambda: process.read(0, "lamp", 0), lambda: group.crash_memory(0):
        with pytest.raises(EnvironmentProblem, match="was stopped"):
            use()


@pytest.mark.world(nodes=3)
def test_a_memory_of_a_group_on_several_nodes_cannot_be_crashed(group):
    with pytest.raises(UsageError, match="create the group with machines=1"):
        group.crash_memory(0)
    with pytest.raises(UsageError, match="names rank 2"):  # 2 is the process id of rank 0 on the second node
        group.join(0).process.change_permission(0, "lamp", Permission(read=[2]))


@pytest.mark.slow
def test_the_log_wraps_around_without_a_crashed_memory(group):
    first, second = group.join(0), group.join(1)
    group.crash_memory(0)
    for number in range(first._spec.shape.ring + 100):
        first.agree(str(number), number)
    assert second.agree("0", None) == 0
