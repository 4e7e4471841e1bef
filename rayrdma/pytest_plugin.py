"""The ``simulated_cluster`` fixture. pytest loads this module in every run, so it imports the framework lazily."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from rayrdma.testing import SimulatedCluster

NAME = "simulated_cluster"
KEYWORDS = ("seeds", "faults", "nodes", "storage")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option that overrides the number of seeds."""
    parser.getgroup("rayrdma").addoption(
        "--rayrdma-seeds", type=int, metavar="N", help=f"run each test that uses {NAME} with the seeds 0 to N-1"
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker that configures the fixture."""
    config.addinivalue_line(
        "markers", f"{NAME}(seeds=1, faults=False, nodes=1, storage=True): configure the fixture of the same name"
    )


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run each test that uses the fixture once per seed."""
    if NAME not in metafunc.fixturenames:
        return
    marker = metafunc.definition.get_closest_marker(NAME)
    seeds = metafunc.config.getoption("rayrdma_seeds")
    if seeds is None:
        seeds = 1 if marker is None else marker.kwargs.get("seeds", 1)
    chosen = list(range(seeds) if isinstance(seeds, int) else seeds)
    if not chosen or (marker is not None and marker.args):
        pytest.fail(f"{NAME} needs keyword arguments and at least one seed, such as seeds=20", pytrace=False)
    metafunc.parametrize(NAME, chosen, ids=[f"seed{seed}" for seed in chosen], indirect=True)


@pytest.fixture
def simulated_cluster(request: pytest.FixtureRequest) -> Iterator[SimulatedCluster]:
    """Run the test inside a `rayrdma.testing.SimulatedCluster`, which the marker of the same name configures."""
    from rayrdma.testing import SimulatedCluster

    marker = request.node.get_closest_marker(NAME)
    options = {} if marker is None else {name: value for name, value in marker.kwargs.items() if name != "seeds"}
    for keyword, value in options.items():
        if keyword not in KEYWORDS:
            remedy = f"seeds=[{value!r}]" if keyword == "seed" else f"one of {', '.join(KEYWORDS)}"
            pytest.fail(f"the marker {NAME} has no argument {keyword!r}; use {remedy}", pytrace=False)
    with SimulatedCluster(getattr(request, "param", 0), **options) as cluster:
        yield cluster
