"""Over verbs, between two machines: a memory on the other host that is cut off, healed, and killed."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product

import pytest

from tests.guest.cable import ADDRESSES, Wired, two_guests

pytestmark = pytest.mark.guests

LIMIT = 180.0
"""Seconds from one act to the next; they take a few."""


@pytest.fixture(scope="module")
def hosts() -> Iterator[tuple[Wired, Wired]]:
    """One for processes, and another one that makes memories for them; the last test here kills that."""
    with two_guests(memory=1024) as (here, there):
        there.start(f"python -m tests.transports.verbs.far there {ADDRESSES[1]}")
        there.wait_for("listening", LIMIT)
        yield here, there


@pytest.mark.parametrize(
    ("story", "acts"),
    [
        ("operations", ["unplug", "plug"] * 3),
        ("rounds", ["unplug", "plug"] * 2),
        ("killed", ["kill"]),
    ],
)
def test_a_memory_on_the_other_host(hosts: tuple[Wired, Wired], story: str, acts: list[str]) -> None:
    """`tests.transports.verbs.far` tells the story, and says when it is time for which act."""
    here, there = hosts
    here.start(f"python -m tests.transports.verbs.far {story} {ADDRESSES[1]}")
    for number, act in enumerate(acts, start=1):
        here.wait_for(rf"\b{number}: {act}\n", LIMIT)
        getattr(there, act)()
    assert here.wait(LIMIT) == 0, here.output()


def test_a_replicated_actor_survives_a_pulled_cable() -> None:
    """`tests.transports.verbs.two_nodes` checks the history, and that the devices reject a deposed leader."""
    with two_guests(memory=1536) as (first, second):
        second.start(f"python -m tests.transports.verbs.two_nodes {ADDRESSES[1]}")
        first.start(
            "python -c 'import tests.transports.verbs.nodes'"
        )  # fills the page cache while the other guest starts
        second.wait_for("listening", 2 * LIMIT)
        assert first.wait(LIMIT) == 0, first.output()
        first.start(f"python -m tests.transports.verbs.two_nodes {ADDRESSES[0]} {ADDRESSES[1]}")
        for number, (guest, act) in enumerate(product((first, second), ("unplug", "plug")), start=1):
            first.wait_for(rf"\b{number}: {act} ", 2 * LIMIT)
            getattr(guest, act)()
        assert first.wait(2 * LIMIT) == 0, first.output() + second.output()
        print(first.output())
