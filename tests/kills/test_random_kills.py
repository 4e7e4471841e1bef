"""Leaders killed at random points, of which `make kills` kills more."""

from __future__ import annotations

import random

import pytest

from tests.kills.main import KINDS
from tests.schedules import schedules

pytestmark = pytest.mark.live

# `test_storing.py` kills one cluster after the other, and `test_messages.py` kills dispatchers.
KILLED = [
    (kind, by) for kind in KINDS.keys() - {"storage", "messages"} for by in KINDS[kind].transports if by != "verbs"
]
SIZES = {"pools": {"kills": 10, "objects": 250}, "pooled-messages": {"kills": 10}}
"""Smaller runs than those of `make kills`. Ten kills cover every combination of victim and signal."""


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "transport"), sorted(KILLED))
def test_leaders_are_killed_at_random_points(on_ray: str, kind: str, transport: str) -> None:
    number = 1 + schedules.first % 2  # by turns at operations and at moments, with a large ring and with a small one
    KINDS[kind]().run(transport, number, random.Random(f"{schedules.first}"), **SIZES.get(kind, {}))
