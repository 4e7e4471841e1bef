"""The public summary of a graph's tolerance."""

from __future__ import annotations

from typing import Any

import pytest

from rayrdma.clusters.fault_tolerance import FaultTolerance, fault_tolerance
from rayrdma.clusters.topology import make_topology
from rayrdma.model.errors import UsageError


def test_the_petersen_graph() -> None:
    found = fault_tolerance(make_topology("petersen"))
    assert found == FaultTolerance(
        message_passing=4,
        hybrid_ben_or=8,
        hybrid_ben_or_at_most=8,
        any_algorithm=9,
        any_algorithm_at_most=9,
        byzantine=4,
        expansion=0.8,
        expansion_at_most=0.8,
        paper_bound=7,
    )
    assert (found.hybrid_ben_or_exact, found.any_algorithm_exact, found.expansion_exact) == (True, True, True)


def test_without_the_solver_there_are_only_bounds() -> None:
    found = fault_tolerance(make_topology("random-regular", processes=48, degree=4), seconds=0)
    assert found.message_passing <= found.hybrid_ben_or < found.hybrid_ben_or_at_most
    assert found.any_algorithm < found.any_algorithm_at_most
    assert (found.hybrid_ben_or_exact, found.any_algorithm_exact, found.expansion_exact) == (False, False, False)


def test_a_single_process_has_no_expansion() -> None:
    found = fault_tolerance(make_topology("complete", processes=1))
    assert (found.any_algorithm, found.expansion, found.paper_bound) == (0, None, None)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ({"topology": "petersen"}, "must be a Topology, not a str; build one with make_topology"),
        ({"seconds": float("nan")}, "seconds must be a number >= 0, not nan"),
        ({"seconds": None}, "seconds must be a number >= 0, not None"),
        ({"seed": -1}, "seed must be an integer >= 0"),
    ],
)
def test_a_wrong_argument_is_named(arguments: dict[str, Any], said: str) -> None:
    with pytest.raises(UsageError, match=said):
        fault_tolerance(**{"topology": make_topology("petersen"), **arguments})
