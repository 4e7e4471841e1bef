import pytest

from rayrdma.testing import SimulatedCluster


@pytest.fixture
def cluster():
    with SimulatedCluster() as cluster:
        yield cluster
