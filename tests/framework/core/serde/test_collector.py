import gc
import pickle

import pytest

from rayrdma.framework.core.serde.collector import resume_in_child, without_collections
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.instance import load_state
from rayrdma.framework.core.serde.values import load_snapshot

ROWS = [[[number]] for number in range(20_000)]


@pytest.mark.parametrize("work", [load_snapshot, lambda data: load_state(data, list), lambda _: digest(ROWS)])
def test_a_large_state_triggers_no_series_of_collections(work):
    data, before = pickle.dumps(ROWS), gc.get_stats()[0]["collections"]
    work(data)
    assert gc.get_stats()[0]["collections"] <= before + 2


@pytest.mark.parametrize("is_enabled", [True, False])
def test_an_error_leaves_the_collector_as_it_was(is_enabled, request):
    request.addfinalizer(gc.enable)
    (gc.enable if is_enabled else gc.disable)()
    with pytest.raises(KeyError):
        without_collections({}.pop, 0)
    assert gc.isenabled() == is_enabled


@pytest.mark.parametrize("is_enabled", [True, False])
def test_a_child_ends_a_pause_but_respects_the_users_choice(is_enabled, request):
    request.addfinalizer(gc.enable)
    (gc.enable if is_enabled else gc.disable)()
    assert without_collections(lambda: resume_in_child() or gc.isenabled()) == is_enabled
