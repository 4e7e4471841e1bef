"""What no run of a crash-tolerant protocol leaves behind: runs that are right, and what may come after them or not."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from rayrdma.laboratory.checks.aligned_paxos import ALIGNED_PAXOS
from rayrdma.laboratory.checks.disk_paxos import DISK_PAXOS
from rayrdma.laboratory.checks.fast_paxos import FAST_PAXOS
from rayrdma.laboratory.checks.model import MODEL
from rayrdma.laboratory.checks.observation import Check
from rayrdma.laboratory.checks.paxos import PAXOS
from rayrdma.laboratory.checks.protected_memory_paxos import PROTECTED_MEMORY_PAXOS, m1_single_writer
from rayrdma.model.outcomes import NAK
from rayrdma.model.permissions import everyone, exclusive_writer
from rayrdma.protocols import AlignedPaxos, DiskPaxos, FastPaxos, Paxos, ProtectedMemoryPaxos
from rayrdma.protocols.disk_paxos import Block
from rayrdma.protocols.dissemination import Decision
from rayrdma.protocols.fast_paxos import FAST_ROUND, Proposal, Voted, classic_quorum, fast_quorum, max_crashes
from rayrdma.protocols.paxos import Accept, Accepted, Prepare, Promise, Refused
from rayrdma.protocols.protected_memory_paxos import Slot

from .story import Story

ALL = (0, 1, 2)
Begin = Callable[[], Story]
Steps = Callable[[Story], object]


def paxos() -> Story:
    """p0 has v0 accepted with ballot 1 by a majority, then p1 prepares ballot 5."""
    story = Story(Paxos, m=0)
    story.send(0, Accept(1, "v0"), *ALL)
    story.send(0, Accepted(1), 0)
    story.send(1, Accepted(1), 0)
    story.decide(0, "v0")
    story.send(1, Prepare(5), *ALL)
    story.send(1, Promise(5, 1, "v0"), 1)
    story.send(2, Promise(5, 0, None), 1)
    story.send(2, Refused(1, 5), 0)
    story.send(1, Accept(5, "v0"), *ALL)
    return story


def fast_paxos() -> Story:
    """All vote for v0 in the fast round, then p1 coordinates round 5 and picks it."""
    story = Story(FastPaxos, m=0)
    story.send(0, Proposal("v0"), *ALL)
    for acceptor in ALL:
        story.send(acceptor, Voted(FAST_ROUND, "v0"), *ALL)
    story.decide(0, "v0")
    story.send(1, Prepare(5), *ALL)
    story.send(1, Promise(5, FAST_ROUND, "v0"), 1)
    story.send(2, Promise(5, FAST_ROUND, "v0"), 1)
    story.send(1, Accept(5, "v0"), *ALL)
    story.send(1, Voted(5, "v0"), *ALL)
    return story


BLOCK, PREPARED, PROPOSED = Block(1, 1, "v0"), Block(5, 0, None), Block(5, 5, "v0")


def disk_paxos() -> Story:
    """p0 has v0 chosen with ballot 1 on disks 0 and 1; p1 finds it there with ballot 5 and writes it on disk 1."""
    story = Story(DiskPaxos)
    for disk in (0, 1):
        story.write(0, disk, BLOCK)
        story.read_region(0, disk, BLOCK, None, None)
    story.decide(0, "v0")
    for disk, found in ((1, BLOCK), (2, None)):
        story.write(1, disk, PREPARED)
        story.read_region(1, disk, found, PREPARED, None)
    story.write(1, 1, PROPOSED)
    story.read_region(1, 1, BLOCK, PROPOSED, None)
    return story


FIRST, ANNOUNCED, ACCEPTED = Slot(1, 1, "v0"), Slot(5, 0, None), Slot(5, 5, "v0")


def protected_memory_paxos() -> Story:
    """p0 has v0 acked on m0 and m1; p1 takes m1 and m2, finds v0 there and writes it on m1."""
    story = Story(ProtectedMemoryPaxos)
    story.write(0, 0, FIRST)
    story.write(0, 1, FIRST)
    story.decide(0, "v0", depth=2)
    story.elect(1, 1)
    for memory, found in ((1, FIRST), (2, None)):
        take_over(story, 1, memory, 5, found, ANNOUNCED, None)
    story.write(0, 2, FIRST, NAK)
    story.write(1, 1, ACCEPTED)
    return story


def common_case() -> Story:
    """p0 has written on all memories."""
    story = Story(ProtectedMemoryPaxos)
    for memory in range(3):
        story.write(0, memory, FIRST)
    return story


def take_over(story: Story, process: int, memory: int, number: int, *slots: Slot | None) -> None:
    """Phase 1 at a memory, which then shows these slots."""
    story.change_permission(process, memory, exclusive_writer(process, 3))
    story.write(process, memory, Slot(number, 0, None))
    story.read_region(process, memory, *slots)


def tell(story: Story, process: int, leader: int, answer: Accepted | Promise) -> None:
    """What a leader hears from an acceptor."""
    story.send(process, answer, leader)
    story.deliver(leader, process, answer)


def aligned_paxos() -> Story:
    """p0 has v0 accepted with number 1 by p0, p1 and m0, and decides; p1 asks p1, p2 and m0, and proposes v0 again."""
    story = Story(AlignedPaxos, 3, 2)
    story.send(0, Accept(1, "v0"), *ALL)
    story.write(0, 0, FIRST)
    tell(story, 0, 0, Accepted(1))
    tell(story, 1, 0, Accepted(1))
    story.decide(0, "v0", depth=2)
    story.elect(1, 1)
    story.send(1, Prepare(5), *ALL)
    tell(story, 1, 1, Promise(5, 1, "v0"))
    tell(story, 2, 1, Promise(5, 0, None))
    take_over(story, 1, 0, 5, FIRST, ANNOUNCED, None)
    story.send(1, Accept(5, "v0"), *ALL)
    story.write(1, 0, ACCEPTED)
    return story


def aligned_common_case() -> Story:
    """p0 has written on both memories."""
    story = Story(AlignedPaxos, 3, 2)
    story.write(0, 0, FIRST)
    story.write(0, 1, FIRST)
    return story


def nothing(protocol: type) -> Begin:
    """A run that has not begun."""
    return lambda: Story(protocol, 3, 2 if protocol is AlignedPaxos else 3 if protocol.needs_memories else 0)


CHECKS: dict[type, tuple[Check, ...]] = {
    Paxos: PAXOS,
    FastPaxos: FAST_PAXOS,
    DiskPaxos: DISK_PAXOS,
    ProtectedMemoryPaxos: PROTECTED_MEMORY_PAXOS,
    AlignedPaxos: ALIGNED_PAXOS,
}


def said(story: Story) -> list[str]:
    """What the checks of its protocol say of a run."""
    return [str(violation) for check in CHECKS[story.protocol] if (violation := story.held_against(check)) is not None]


@pytest.mark.parametrize("begin", [paxos, fast_paxos, disk_paxos, protected_memory_paxos, aligned_paxos])
def test_what_is_right_is_let_be(begin: Begin) -> None:
    assert said(begin()) == []
    assert [begin().held_against(check) for check in MODEL] == [None] * len(MODEL)


CHANGED = "whose permission had changed since that attempt took it"
# fmt: off
WRONG: list[tuple[Begin, str, Steps]] = [
    (paxos, "A1: ballot 5 carries 'v1' and another value", lambda s: s.send(1, Accept(5, "v1"), 2)),
    (paxos, "A1: p1 and p2 both use ballot 5", lambda s: s.send(2, Prepare(5), 0)),
    (paxos, "A1: p1 and p2 both use ballot 5", lambda s: s.send(2, Accept(5, "v0"), 0)),
    (paxos, "A2: p2 put 'v2' into ballot 6, but 'v0' is chosen in ballot 1",
        lambda s: s.send(2, Accept(6, "v2"), 0)),
    (paxos, "A3: p2, which had promised 5 and accepted 0, promised 4", lambda s: s.send(2, Promise(4, 0, None), 0)),
    (paxos, "A3: p2, which had promised 5 and accepted 0, promised 5", lambda s: s.send(2, Promise(5, 0, None), 0)),
    (paxos, "A3: p1, which had promised 5 and accepted 1, reported (0, None)",
        lambda s: s.send(1, Promise(8, 0, None), 0)),
    (paxos, "A3: p1, which had promised 5 and accepted 1, reported (1, 'v1')",
        lambda s: s.send(1, Promise(8, 1, "v1"), 0)),
    (paxos, "A3: p2, which had promised 5 and accepted 0, accepted 'v0' in ballot 1",
        lambda s: s.send(2, Accepted(1), 0)),
    (paxos, "A3: p2, which had promised 5 and accepted 0, refused 4 for 4", lambda s: s.send(2, Refused(4, 4), 0)),
    (nothing(Paxos), "A3: p2, which had promised 5 and accepted 5, promised 4",
        lambda s: (s.send(1, Accept(5, "v1"), 2), s.send(2, Accepted(5), 1), s.send(2, Promise(4, 5, "v1"), 0))),
    (paxos, "A4: p2 decided 'v2', which had not been chosen",
        lambda s: (s.send(2, Accepted(5), 1), s.decide(2, "v2"))),
    (nothing(Paxos), "A4: p0 decided 'v0', which had not been chosen", lambda s: (
        s.send(0, Accept(1, "v0"), *ALL), s.send(0, Accepted(1), 0), s.decide(0, "v0"), s.send(1, Accepted(1), 0))),

    (fast_paxos, "F1: p0, which had promised 1 and accepted 1, accepted 'v1' in ballot 1",
        lambda s: s.send(0, Voted(FAST_ROUND, "v1"), *ALL)),
    (nothing(FastPaxos), "F1: p2, which had promised 5 and accepted 0, accepted 'v0' in ballot 1",
        lambda s: (s.send(2, Promise(5, 0, None), 1), s.send(2, Voted(FAST_ROUND, "v0"), *ALL))),
    (fast_paxos, "F1: p2, which had promised 5 and accepted 1, promised 5",
        lambda s: s.send(2, Promise(5, FAST_ROUND, "v0"), 0)),
    (fast_paxos, "F1: p2, which had promised 5 and accepted 1, reported (0, None)",
        lambda s: s.send(2, Promise(8, 0, None), 0)),
    (fast_paxos, "F1: p2, which had promised 5 and accepted 1, reported (1, 'v1')",
        lambda s: s.send(2, Promise(8, FAST_ROUND, "v1"), 0)),
    (fast_paxos, "F2: p1 and p2 both use ballot 5", lambda s: s.send(2, Prepare(5), 0)),
    (fast_paxos, "F2: p0 coordinates round 1, which must have no coordinator",
     lambda s: s.send(0, Accept(FAST_ROUND, "v0"), 0)),
    (fast_paxos, "F2: ballot 5 carries 'v1' and another value", lambda s: s.send(1, Accept(5, "v1"), 0)),
    (fast_paxos, "F3: 'v0' and 'v1' are both chosen in ballot 1",
        lambda s: [s.send(acceptor, Voted(FAST_ROUND, "v1"), *ALL) for acceptor in ALL]),
    (fast_paxos, "F4: p2 put 'v2' into ballot 6, but 'v0' is chosen in ballot 1",
        lambda s: s.send(2, Accept(6, "v2"), *ALL)),
    (nothing(FastPaxos), "F5: p0 decided 'v0', which had not been chosen", lambda s: (
        s.send(0, Voted(FAST_ROUND, "v0"), *ALL), s.send(1, Voted(FAST_ROUND, "v0"), *ALL), s.decide(0, "v0"))),

    *((disk_paxos, f"D1: p1 wrote {block} over {PROPOSED} on disk 1",
        lambda s, block=block: s.write(1, 1, block))
        for block in (Block(4, 1, "v0"), Block(8, 1, "v0"), Block(8, 9, "v0"))),
    (disk_paxos, "D2: ballot 5 carries 'v1' and another value", lambda s: s.write(1, 2, Block(5, 5, "v1"))),
    (disk_paxos, "D2: p1 and p2 both use ballot 5", lambda s: s.write(2, 2, PREPARED)),
    (disk_paxos, "D3: p2 put 'v2' into ballot 6, but 'v0' is chosen in ballot 1",
        lambda s: s.write(2, 2, Block(6, 6, "v2"))),
    (disk_paxos, "D4: p1 decided 'v1', which had not been chosen", lambda s: s.decide(1, "v1")),
    (nothing(DiskPaxos), "D4: p0 decided 'v0', which had not been chosen", lambda s: (
        s.write(0, 0, BLOCK), s.write(0, 1, BLOCK), s.read_region(0, 0, BLOCK, None, None), s.decide(0, "v0"))),
    (nothing(DiskPaxos), "D4: p0 decided 'v0', which had not been chosen", lambda s: (
        *((s.write(0, 0, BLOCK), s.read_region(0, 0, BLOCK, None, None)) for _ in range(2)), s.decide(0, "v0"))),
    (disk_paxos, "D5: p2 read disk 0 before it wrote there", lambda s: s.read_region(2, 0, BLOCK, None, None)),
    (disk_paxos, "D5: p1 read disk 1 before it wrote there", lambda s: s.read_region(1, 1, BLOCK, PROPOSED, None)),

    *((protected_memory_paxos, f"M2: p1 wrote {slot!r} on m1, where its minimum was 5",
        lambda s, slot=slot: s.write(1, 1, slot)) for slot in (Slot(4, 1, "v0"), Slot(5, 6, "v0"))),
    (protected_memory_paxos, "M3: ballot 5 carries 'v1' and another value", lambda s: s.write(1, 2, Slot(5, 5, "v1"))),
    (protected_memory_paxos, "M3: p1 and p2 both use ballot 5", lambda s: s.write(2, 2, ANNOUNCED, NAK)),
    (protected_memory_paxos, "M4: p2 put 'v2' into ballot 6, but 'v0' is chosen in ballot 1",
        lambda s: s.write(2, 2, Slot(6, 6, "v2"), NAK)),
    (protected_memory_paxos, "M5: p1 decided 'v1', which had not been chosen", lambda s: s.decide(1, "v1")),
    (nothing(ProtectedMemoryPaxos), "M5: p0 decided 'v0', which had not been chosen",
        lambda s: (s.write(0, 0, FIRST), s.write(0, 1, FIRST, NAK), s.decide(0, "v0"))),
    (protected_memory_paxos, f"M6: p1 wrote {ACCEPTED} on m2 at 23, {CHANGED}",
        lambda s: (s.change_permission(1, 2, exclusive_writer(1, 3)), s.write(1, 2, ACCEPTED))),
    (protected_memory_paxos, f"M6: p0 wrote {FIRST} on m2 at 23, {CHANGED}",
        lambda s: (s.change_permission(0, 2, exclusive_writer(0, 3)), s.write(0, 2, FIRST))),
    (common_case, "M7: p0 decided first, 4 delays deep", lambda s: s.decide(0, "v0", depth=4)),
    (common_case, "M7: there was a read or a change of permission in the common case",
        lambda s: (s.read_region(0, 0, FIRST, None, None), s.decide(0, "v0", depth=2))),
    (common_case, "M7: 4 writes on 3 memories, not one each",
        lambda s: (s.write(0, 2, FIRST), s.decide(0, "v0", depth=2))),

    (aligned_paxos, "L1: ballot 5 carries 'v1' and another value", lambda s: s.write(1, 0, Slot(5, 5, "v1"))),
    (aligned_paxos, "L1: p1 and p2 both use ballot 5", lambda s: s.send(2, Prepare(5), 0)),
    (aligned_paxos, f"L2: m0, where 5 was announced, accepted {Slot(4, 4, 'v0')} of p0",
        lambda s: s.write(0, 0, Slot(4, 4, "v0"))),
    (aligned_paxos, "L3: p2 relied on {p0, p1} for number 6, not a majority of 5 agents", lambda s: (
        tell(s, 0, 2, Promise(6, 1, "v0")), tell(s, 1, 2, Promise(6, 1, "v0")), s.send(2, Accept(6, "v0"), 0))),
    # One has the number of a process, the other of a memory: these are two agents.
    (aligned_paxos, "L3: p1 relied on {m0, p1, p2} for number 5, p2 on {m1} for number 6",
        lambda s: (take_over(s, 2, 1, 6, None, None, Slot(6, 0, None)), s.send(2, Accept(6, "v0"), 0))),
    # Slots that were read before the announcement promise nothing.
    (aligned_paxos, "L3: p2 relied on {p1, p2} for number 6, not a majority of 5 agents", lambda s: (
        tell(s, 1, 2, Promise(6, 1, "v0")), tell(s, 2, 2, Promise(6, 0, None)),
        s.read_region(2, 0, FIRST, ACCEPTED, None), s.write(2, 0, Slot(6, 0, None)), s.send(2, Accept(6, "v0"), 0))),
    *((aligned_paxos, "L4: p2 put 'v2' into ballot 6, but 'v0' is chosen in ballot 1",
        to) for to in (lambda s: s.send(2, Accept(6, "v2"), 0), lambda s: s.write(2, 1, Slot(6, 6, "v2")))),
    (aligned_paxos, "L5: p2 decided 'v2', which had not been chosen", lambda s: (
        s.send(2, Accept(6, "v2"), 1, 2), s.write(2, 0, Slot(6, 6, "v2"), NAK),
        tell(s, 1, 2, Accepted(6)), tell(s, 2, 2, Accepted(6)), s.decide(2, "v2"))),
    (aligned_common_case, "L6: p0 decided first, 4 delays deep", lambda s: s.decide(0, "v0", depth=4)),
    (aligned_common_case, "L6: there was a read or a change of permission in the common case",
        lambda s: (s.read_region(0, 0, FIRST, None, None), s.decide(0, "v0", depth=2))),
    (aligned_common_case, "L6: 3 writes on 2 memories, not one each",
        lambda s: (s.write(0, 0, FIRST), s.decide(0, "v0", depth=2))),
]
"""What may not come after a run, and what is said of it."""

RIGHT: dict[str, tuple[Begin, str, Steps]] = {
    "only what a majority accepted binds": (nothing(Paxos), "A2", lambda s: (
        s.send(0, Accept(1, "v0"), *ALL), s.send(0, Accepted(1), 0), s.send(0, Accepted(1), 0),
        s.send(1, Accept(5, "v1"), 1))),
    "two of three votes choose nothing in the fast round": (nothing(FastPaxos), "F4", lambda s: (
        s.send(0, Voted(FAST_ROUND, "v0"), *ALL), s.send(1, Voted(FAST_ROUND, "v0"), *ALL),
        s.send(2, Accept(6, "v2"), *ALL))),
    "in a classic round they are enough": (fast_paxos, "F5", lambda s: (
        s.decide(1, "v0"), s.send(0, Voted(8, "v1"), *ALL), s.send(2, Voted(8, "v1"), *ALL), s.decide(2, "v1"))),
    # p1 read the disks just before p0 wrote there, and may write its own input: p0 meets it when it reads.
    "standing on a majority is not being chosen": (nothing(DiskPaxos), "D", lambda s: (
        *((s.write(1, disk, PREPARED), s.read_region(1, disk, None, PREPARED, None)) for disk in (0, 1)),
        *((s.write(0, disk, BLOCK), s.read_region(0, disk, BLOCK, PREPARED, None)) for disk in (0, 1)),
        s.write(1, 0, Block(5, 5, "v1")))),
    "only what a majority acked binds": (nothing(ProtectedMemoryPaxos), "M4", lambda s: (
        s.write(0, 0, FIRST), s.write(0, 0, FIRST), s.write(2, 2, Slot(6, 6, "v2"), NAK))),
    "all goes well, and is quick": (common_case, "M7", lambda s: s.decide(0, "v0", depth=2)),
    "a memory crashed, and it was slower": (common_case, "M7", lambda s: (
        s.crash("memory", 2), s.decide(0, "v0", depth=4))),
    "a refused write of less than was announced": (aligned_paxos, "L2", lambda s: s.write(0, 0, Slot(4, 4, "v0"), NAK)),
    "who was told the decision needs no quorum": (aligned_paxos, "L3", lambda s: (
        s.deliver(1, 0, Decision("v0")), s.decide(1, "v0"))),
    "two memories are no majority of five agents": (nothing(AlignedPaxos), "L4", lambda s: (
        s.write(0, 0, FIRST), s.write(0, 1, FIRST), s.send(1, Accept(5, "v1"), 1))),
    "a memory crashed, and two writes were slower": (aligned_common_case, "L6", lambda s: (
        s.crash("memory", 1), s.decide(0, "v0", depth=4))),
}
"""What may, though it nearly breaks an invariant."""
# fmt: on


@pytest.mark.parametrize(("begin", "wrong", "steps"), WRONG, ids=lambda part: part if isinstance(part, str) else "")
def test_each_check_can_fail(begin: Begin, wrong: str, steps: Steps) -> None:
    story = begin()
    steps(story)
    assert wrong in said(story)


@pytest.mark.parametrize(("begin", "invariant", "steps"), RIGHT.values(), ids=RIGHT)
def test_what_nearly_breaks_an_invariant_is_let_be(begin: Begin, invariant: str, steps: Steps) -> None:
    story = begin()
    steps(story)
    assert not [wrong for wrong in said(story) if wrong.startswith(invariant)]


def test_m7_binds_only_where_every_operation_takes_two_delays() -> None:
    slow = Story(ProtectedMemoryPaxos)
    for memory in range(3):
        slow.write(0, memory, FIRST)
        slow.events[-1] = type(slow.events[-1])(slow.time + 1, 0, memory, memory + 1, slow.events[-1].response, 2)
    slow.decide(0, "v0", depth=4)
    assert said(slow) == []


def test_m1_two_writers() -> None:
    story = protected_memory_paxos()
    observation = story.observation()
    object.__setattr__(observation.regions[0], "legal_change", lambda *_: True)
    story.change_permission(1, 1, everyone(3))
    assert m1_single_writer(story.observation()) is None  # its policy does not allow that
    assert "M1: m1 has Permission(read=[], write=[], readwrite=[0, 1, 2])" in str(m1_single_writer(observation))
    object.__setattr__(observation.regions[0], "permission", everyone(3))
    assert "M1: every memory starts with" in str(m1_single_writer(observation))


@pytest.mark.parametrize("n", [1, 2, 3, 4, 5, 7, 10, 39])
def test_quorums_of_fast_paxos_meet_as_they_must(n: int) -> None:
    """n > 2F and n > 2E + F; two classic quorums meet, and two fast ones meet inside every classic one."""
    for e in range((n + 1) // 2):
        f = max_crashes(n, e)
        if f < e:  # more would have to be fast than may crash at all
            continue
        classic, fast = classic_quorum(n, e), fast_quorum(n, e)
        assert n > max(2 * f, 2 * e + f)
        assert (classic, fast) == (n - f, n - e)
        assert 2 * classic > n
        assert 2 * fast + classic > 2 * n
    assert max_crashes(n) == (n - 1) // 2
    assert fast_quorum(n) == n
