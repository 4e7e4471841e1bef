import pytest

from rayrdma.laboratory.studies.sweep import page


@pytest.fixture
def undrawn(monkeypatch):
    """The figures take longer than a small sweep."""
    monkeypatch.setattr(page, "draw_figures", lambda view, load: ())


@pytest.fixture(autouse=True)
def without_cluster(monkeypatch):
    """Another test of this process may have left a Ray connected."""
    from rayrdma.laboratory.simulator.pools import local_pool

    monkeypatch.setattr("rayrdma.laboratory.studies.sweep.api.widest_pool", lambda count, address: local_pool(count))
