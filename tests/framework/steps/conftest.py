import pytest

from rayrdma.testing import SimulatedCluster
from tests.framework.steps import samples


@pytest.fixture
def cluster():
    with SimulatedCluster() as cluster:
        yield cluster


@pytest.fixture
def runs(cluster):
    """The labels with which the steps ``note`` and ``note_later`` have started, in any process."""
    labels = []

    def note(label):
        labels.append(label)
        return len(labels)

    cluster.replace_step(samples.count, note)
    return labels
