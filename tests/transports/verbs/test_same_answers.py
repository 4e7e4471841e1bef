"""Any sequence of operations gives the same answers as the model's memory, over verbs as over the other transports."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings

from rayrdma.model.memory import Memory
from rayrdma.model.operations import CHANGE_PERMISSION
from rayrdma.model.outcomes import NAK
from rayrdma.transports.verbs.agent import Revocation
from tests.transports.parity.party import PROCESSES, REGIONS
from tests.transports.parity.test_same_answers import STEPS
from tests.transports.verbs.together import Together

pytestmark = pytest.mark.verbs


@pytest.fixture(scope="module", params=Revocation, ids=lambda how: how.name)
def four(request: pytest.FixtureRequest) -> Iterator[Together]:
    with Together(request.param) as together:
        yield together


@settings(deadline=None, max_examples=100, suppress_health_check=[HealthCheck.too_slow], print_blob=True)
@given(STEPS)
def test_any_sequence_of_operations_gives_the_same_answers(four: Together, steps: list[Any]) -> None:
    four.refresh()
    model, joined = Memory(REGIONS), [four.instance] * PROCESSES
    for step in steps:
        if step == "reset":
            four.reset()
            model = Memory(REGIONS)
        elif isinstance(step, int):
            joined[step] = four.instance
            four.connections[step].start(four.instance)
            four.answer(step)
        else:
            process, one = step
            expected = None if one.kind is CHANGE_PERMISSION else NAK
            if joined[process] == four.instance:
                expected = model.apply(process, one.kind, one.region, one.register, one.argument)
            assert repr(four.operate(process, one)) == repr(expected), f"p{process}: {one}"
