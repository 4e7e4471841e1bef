"""Traces that are no runs of the model, and runs whose outcome is wrong."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from rayrdma.laboratory.checks.model import MODEL, disjoint_permissions
from rayrdma.laboratory.checks.outcome import OUTCOME, termination
from rayrdma.model.consensus import agreement, validity
from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, READ, READ_REGION, WRITE
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import Permission
from rayrdma.model.trace import Decided, Issued, Paused, Responded, Resumed, Sent, TookEffect

from .story import Note, Plain, Story

Steps = Callable[[Story], object]
OPEN = Permission(readwrite=(0, 1, 2))


def begun() -> Story:
    """A run in which all is well so far: p0 wrote, p1 read, p2 was refused."""
    story = Story(Plain)
    story.write(0, 0, "x")
    story.read(1, 0, 0, "x")
    story.read(2, 0, 0, NAK)
    story.write(1, 0, "y", NAK, register=0)
    story.read_region(1, 0, "x", None)
    story.operate(0, 0, COMPARE_AND_SWAP, ("x", "z"), "x")
    story.operate(0, 0, COMPARE_AND_SWAP, ("x", "w"), "z")
    story.operate(1, 0, COMPARE_AND_SWAP, ("z", "w"), NAK)
    story.read(0, 0, 0, "z")
    story.change_permission(1, 0, OPEN)  # not legal
    story.write(1, 0, "y", NAK, register=0)
    story.change_permission(0, 0, OPEN)
    story.write(1, 0, "y", register=0)
    story.read(2, 0, 0, "y")
    return story


def overlapping() -> Permission:
    """A permission that the class does not let one make."""
    permission = Permission(readwrite=(0,), read=(1,))
    permission.read = frozenset((0, 1))
    return permission


def events(*more: Any) -> Steps:
    """These happen next."""
    return lambda story: story.events.extend(more)


def said(story: Story) -> list[str]:
    return [str(wrong) for check in (*OUTCOME, *MODEL) if (wrong := story.held_against(check)) is not None]


ISSUED = Issued(50, 0, 0, 90, READ, "r", 0, None)
EFFECT = TookEffect(51, 0, 0, 90, READ, "r", 0, None, "y")
ANSWER = Responded(52, 0, 0, 90, "y", 2)
SENT, DECIDED = Sent(50, 0, 1, Note("a")), Decided(50, 0, "v0", 2)
NOT_DUE, NOT_GIVEN, STEP = "was not outstanding", "which m0 did not give", "p0 took a step at"

# fmt: off
WRONG: list[tuple[str, Steps]] = [
    ("readwrite=[0]", lambda s: s.change_permission(0, 0, overlapping())),
    # Effects against the permission: on m1, nothing has been written or changed so far.
    *(("was done", lambda s, what=what: s.operate(what[0], 1, *what[1:])) for what in (
        (1, WRITE, "y", ACK), (2, READ, None, None), (2, READ_REGION, None, (None, None)),
        (1, COMPARE_AND_SWAP, (None, "y"), None))),
    *(("was refused", lambda s, what=what: s.operate(what[0], 1, *what[1:], NAK)) for what in (
        (0, WRITE, "y"), (1, READ, None), (0, READ_REGION, None), (0, COMPARE_AND_SWAP, ("x", "y")))),
    ("write 4 of p2 on m1", lambda s: (  # neither change was legal
        s.change_permission(0, 1, Permission(readwrite=(0, 1))), s.change_permission(2, 1, OPEN), s.write(2, 1, "y"))),
    ("write 8 of p1 on m1", lambda s: s.write(1, 1, "y", register=0)),  # the change was one of m0
    # Answers that the registers do not give.
    *((f"gave {what[-1]!r}", lambda s, what=what: s.operate(0, 0, *what)) for what in (
        (READ, None, "another"), (READ, None, None), (READ_REGION, None, ("y", "another")), (READ_REGION, None, ("y",)),
        (COMPARE_AND_SWAP, ("y", "z"), None), (CHANGE_PERMISSION, OPEN, ACK), (WRITE, "z", None))),
    ("gave 'y', but the registers' contents require None", lambda s: (
        s.write(1, 1, "y", NAK, register=0), s.read(0, 1, 0, "y"))),
    ("read 92 of p0 on m0 at 50 was issued before operation 90",
        events(ISSUED, Issued(50, 0, 0, 92, READ, "r", 0, None))),
    *((NOT_DUE, events(*what)) for what in (
        (EFFECT,), (ISSUED, EFFECT, EFFECT), (ISSUED, TookEffect(51, 0, 0, 90, READ, "r", 1, None, None)),
        (ISSUED, TookEffect(51, 0, 0, 91, READ, "r", 0, None, "y")), (ISSUED, EFFECT, ANSWER, EFFECT))),
    *((NOT_GIVEN, events(*what)) for what in (
        (ISSUED, ANSWER), (ISSUED, EFFECT, ANSWER, ANSWER), (ISSUED, EFFECT, Responded(52, 0, 0, 90, "another", 2)),
        (ISSUED, EFFECT, Responded(52, 0, 0, 89, "y", 2)))),
    ("took effect after m1 crashed", lambda s: (s.crash("memory", 1), s.write(0, 1, "x"))),
    *((f"{STEP} {event.time}", lambda s, event=event: (s.crash("process", 0), s.events.append(event)))
        for event in (ISSUED, ANSWER, SENT, DECIDED)),
    ("(Delivered), but it had stopped", lambda s: (
        s.send(1, Note("a"), 0), s.crash("process", 0), s.deliver(0, 1, Note("a")))),
    (f"{STEP} 62 (Sent)", events(Paused(61, 0), Sent(62, 0, 1, Note("a")))),
    ("p1 received Note(text='a'), not sent by p2", lambda s: (s.send(0, Note("a"), 1), s.deliver(1, 2, Note("a")))),
    ("p1 received Note(text='a'), not sent by p0", lambda s: (
        s.send(0, Note("a"), 1), s.deliver(1, 0, Note("a")), s.deliver(1, 0, Note("a")))),
    ("took effect as soon as it was issued", events(ISSUED, TookEffect(50, 0, 0, 90, READ, "r", 0, None, "y"))),
    ("reached p0 without delay", events(ISSUED, EFFECT, Responded(51, 0, 0, 90, "y", 2))),
    ("came 1 delays deep", events(ISSUED, EFFECT, Responded(52, 0, 0, 90, "y", 1))),
    ("came 53 delays deep, 52 after the start", events(ISSUED, EFFECT, Responded(52, 0, 0, 90, "y", 53))),
    ("p0 decided 51 delays deep, 50 after the start", events(Decided(50, 0, "v0", 51))),
    ("agreement: p0 decided 'v0' at 28, p2 decided 'v2' at 28", lambda s: (s.decide(0, "v0"), s.decide(2, "v2"))),
    ("agreement: p0 decided 'v0' at 28, p1 decided 'v1' at 28", lambda s: (  # who decides and then crashes counts
        s.decide(0, "v0"), s.crash("process", 0), s.decide(1, "v1"))),
    ("validity: p1 decided 'v3', which nobody proposed", lambda s: s.decide(1, "v3")),
    ("integrity: p0 decided twice, the second time 'v0'", lambda s: (s.decide(0, "v0"), s.decide(0, "v0"))),
    ("integrity: p3 decided, but there are p0 to p2", lambda s: s.decide(3, "v0")),
]
RIGHT: dict[str, Steps] = {
    "nothing more": events(),
    "operations on two memories at once": events(ISSUED, Issued(50, 0, 1, 91, READ, "r", 0, None)),
    "an operation that is never answered": events(ISSUED, EFFECT),
    "another memory works on": lambda s: (s.crash("memory", 1), s.write(0, 0, "x")),
    "an effect after its issuer's crash": lambda s: (
        s.events.append(ISSUED), s.crash("process", 0), s.events.append(EFFECT)),
    "a process that goes on after its pause":
        events(Paused(50, 0), Resumed(60, 0), Issued(60, 0, 0, 90, READ, "r", 0, None)),
    "one message to two": lambda s: (
        s.send(0, Note("a"), 1, 2), s.deliver(1, 0, Note("a")), s.deliver(2, 0, Note("a"))),
    "two decisions for one value": lambda s: (s.decide(0, "v0"), s.decide(1, "v0")),
}
# fmt: on


@pytest.mark.parametrize(("wrong", "steps"), WRONG, ids=lambda part: part if isinstance(part, str) else "")
def test_each_check_can_fail(wrong: str, steps: Steps) -> None:
    story = begun()
    steps(story)
    assert any(wrong in each for each in said(story)), said(story)


@pytest.mark.parametrize("steps", RIGHT.values(), ids=RIGHT)
def test_what_is_right_is_let_be(steps: Steps) -> None:
    story = begun()
    steps(story)
    assert said(story) == []


def test_overlapping_permission_from_the_start() -> None:
    observation = Story(Plain).observation()
    object.__setattr__(observation.regions[0], "permission", overlapping())
    assert "region 'r' starts with" in str(disjoint_permissions(observation))


@pytest.mark.parametrize(("one", "other"), [(1, True), (1, 1.0), ("1", 1), (b"x", "x")])
def test_values_that_are_alike_in_python_differ_on_a_wire(one: object, other: object) -> None:
    story = Story(Plain)
    story.decide(0, one)
    story.decide(1, other)
    assert story.held_against(agreement) is not None
    assert validity(story.observation(inputs=[one] * 3)) is not None


def test_a_live_process_without_a_decision_breaks_termination() -> None:
    story = Story(Plain)
    assert termination(story.observation()) is None
    blocked = story.observation(undecided={1: "needs 2 of 3 memories, 1 alive"})
    assert str(termination(blocked)) == (
        "termination: p1 never decides: it waits for ever (needs 2 of 3 memories, 1 alive)"
    )
