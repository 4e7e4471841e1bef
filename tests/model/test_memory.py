"""A memory, held against its definition as the checks have it."""

from __future__ import annotations

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from rayrdma.laboratory.checks.model import replay
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.model.memory import Memory
from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, READ, READ_REGION, WRITE, Kind
from rayrdma.model.permissions import Permission, everyone, exclusive_write_to_caller, exclusive_writer
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Region
from rayrdma.model.trace import TookEffect

REGIONS = [
    Region("static", 2, Permission(read=(1,), write=(2,), readwrite=(0,))),
    Region("dynamic", 2, exclusive_writer(0, 3), legal_change=exclusive_write_to_caller),
]


VALUES = st.sampled_from((None, "a", "b"))
PERMISSIONS = st.sampled_from((*(exclusive_writer(p, 3) for p in range(3)), exclusive_writer(1, 2), everyone(3)))
OPERATIONS = st.one_of(
    st.tuples(st.sampled_from((READ, READ_REGION)), st.none()),
    st.tuples(st.just(WRITE), VALUES),
    st.tuples(st.just(COMPARE_AND_SWAP), st.tuples(VALUES, VALUES)),
    st.tuples(st.just(CHANGE_PERMISSION), PERMISSIONS),
)
STEP = st.tuples(
    st.integers(0, 2), st.integers(0, 1), st.sampled_from(("static", "dynamic")), st.integers(0, 1), OPERATIONS
)


@given(st.lists(STEP, max_size=30))
def test_a_memory_is_what_the_definition_says(steps: list[tuple[int, int, str, int, tuple[Kind, Any]]]) -> None:
    memories = [Memory(REGIONS), Memory(REGIONS)]
    trace = []
    for number, (process, memory, region, register, (kind, argument)) in enumerate(steps):
        response = memories[memory].apply(process, kind, region, register, argument)
        trace.append(TookEffect(0, process, memory, number, kind, region, register, argument, response))
    observation = Observation(Protocol, 3, 2, REGIONS, [], [], trace=trace)
    for effect in replay(observation):
        assert effect.event.response == effect.response
