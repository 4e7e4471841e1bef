"""On real processes, no check leaves a trace in a cache that is too large to be restored."""

import pytest
import ray

import rayrdma
from tests.framework.watch.test_caches import import_visits

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.usefixtures("on_ray")]


@pytest.mark.parametrize("options", [{}, {"name": "visits", "pool": "pool"}])
def test_a_trial_spares_it(options, tmp_path, monkeypatch):
    actor = rayrdma.replicated(import_visits(tmp_path, monkeypatch).Visits).options(**options).remote()
    try:
        assert [actor.large(n) for n in range(1, 6)] == [1, 2, 3, 4, 5]
    finally:
        actor.stop(delete=True)


def test_the_check_of_a_base_spares_it(tmp_path, monkeypatch):
    actor = rayrdma.replicated(import_visits(tmp_path, monkeypatch).AsyncVisits).remote()
    try:
        for n in 1, 2, 3:
            call = actor.waiting_in_array.remote(n)
            actor.copy_state()
            assert ray.get(call) == n
    finally:
        actor.stop(delete=True)
