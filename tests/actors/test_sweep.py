"""A sweep on a Ray cluster: simulated points as tasks, and live points one at a time."""

import re
from pathlib import Path

import pandas
import pytest
from ray.experimental.internal_kv import _internal_kv_list

from rayrdma import Sweep
from rayrdma.actors.ray_tasks import KV_NAMESPACE
from rayrdma.laboratory.simulator.pools import local_pool
from rayrdma.laboratory.studies.sweep import api, page
from tests.laboratory.studies.sweep import measured, protocols

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.usefixtures("on_ray")]
FAILS = f"{protocols.__file__}:Fails"


@pytest.fixture(autouse=True)
def undrawn(monkeypatch):
    monkeypatch.setattr(page, "draw_figures", lambda view, load: ())


def test_tasks_give_the_same_table_as_local_workers(tmp_path, monkeypatch):
    swept = Sweep([f"{FAILS},value=v1", "mm-paxos"], processes=range(1, 6), timeout=3)
    with monkeypatch.context() as patch:
        patch.setattr("rayrdma.laboratory.studies.sweep.pools.local_pool", None)
        on_cluster = swept.run(tmp_path / "cluster")
    monkeypatch.setattr(api, "widest_pool", lambda count, address: local_pool(count))
    assert Path(on_cluster.table).read_text() == Path(swept.run(tmp_path / "local").table).read_text()
    assert on_cluster.verdicts == {"decided": 6, "error": 1, "lost": 1, "violated": 1, "timeout": 1}


def test_a_point_that_keeps_killing_its_worker_is_lost_after_three_runs(tmp_path):
    swept = Sweep([f"{protocols.__file__}:KillsItsWorker"], processes=[1, 2, 3])
    result = swept.run(tmp_path)
    assert (result.verdicts, result.retries, result.exit_code) == ({"decided": 2, "lost": 1}, 2, 69)
    assert re.fullmatch(r".* n = 2, .*: Ray lost a task \d+ times.*, and run again", result.problems["lost"])
    assert _internal_kv_list(b"", namespace=KV_NAMESPACE) == []
    assert swept.run(tmp_path).new_runs == 1


def test_live_points_have_times_and_costs(tmp_path):
    swept = Sweep(["paxos"], processes=[3], fractions=[0.3, 0.6], engine="ray", timeout=30)
    decided, blocked = pandas.read_csv(swept.run(tmp_path).table).itertuples()
    assert (decided.verdict, blocked.verdict) == ("decided", "blocked")
    assert decided.first_messages >= 3 + 2  # a request to all, and the replies of both survivors
    assert 0 < decided.seconds < 3
    assert Sweep(["paxos"], processes=[3], fractions=[0.3, 0.6], engine="ray", timeout=31).run(tmp_path).new_runs == 0


@pytest.mark.parametrize("engine", ["sim", "ray"])
def test_axes_links_and_a_behaviour_reach_the_cluster_and_the_samples_return(engine, tmp_path):
    options = {"vary": {"k": [2, 3]}, "links": "latency=2ms", "duration": "2s", "engine": engine}
    swept = Sweep([f"{measured.__file__}:Pinger"], processes=[3], byzantine=f"p2:{measured.__file__}:Liar", **options)
    table = pandas.read_csv(swept.run(tmp_path).table)
    columns = ["verdict", "doubled", "value.count", "value.p50", "value.max"]
    assert table[columns].to_numpy().tolist() == [["done", 4, 6, 2, 99], ["done", 6, 6, 3, 99]]
    assert all((tmp_path / name).is_file() for name in table.samples)


def test_a_live_point_that_fails_is_a_row(tmp_path):
    result = Sweep([FAILS], processes=range(1, 6), engine="ray", timeout=3).run(tmp_path)
    assert [*pandas.read_csv(result.table).verdict] == ["decided", "error", "lost", "violated", "timeout"]
    assert result.retries == 2


DIES_ONCE = """
import os, ray
from rayrdma import Protocol

class Mine(Protocol):
    name, needs_memories, elects = "mine", False, False

    async def propose(self, value):
        if ray.is_initialized() and os.path.exists(marker := {marker!r}):  # the simulator runs it first
            os.remove(marker)
            os._exit(1)
        self.process.decide("v0")
"""


def test_a_live_point_that_loses_its_actor_runs_again(tmp_path):
    (marker := tmp_path / "marker").touch()
    (tmp_path / "mine.py").write_text(DIES_ONCE.format(marker=str(marker)))
    result = Sweep([f"{tmp_path}/mine.py:Mine"], processes=[1], engine="ray", timeout=30).run(tmp_path / "out")
    assert (result.verdicts, result.retries, marker.exists()) == ({"decided": 1}, 1, False)


READS_ON_RAY = """
import pathlib
from rayrdma import Protocol

class Mine(Protocol):
    name, needs_memories, elects = "mine", False, False

    async def propose(self, value):
        is_live = type(self.process).__module__.startswith("rayrdma.actors.")
        self.process.decide(value if is_live and pathlib.Path({rule!r}).read_text() else "v0")
"""


def test_an_edit_of_a_file_that_only_the_actors_read_runs_the_point_again(tmp_path):
    (rule := tmp_path / "rule.txt").touch()
    (tmp_path / "reads_on_ray.py").write_text(READS_ON_RAY.format(rule=str(rule)))
    swept = Sweep([f"{tmp_path}/reads_on_ray.py:Mine"], processes=[2], engine="ray")
    assert swept.run(tmp_path / "out").verdicts == {"decided": 1}
    assert swept.run(tmp_path / "out").new_runs == 0
    rule.write_text("dissent")
    with pytest.warns(UserWarning, match="a file of mine has changed"):
        assert swept.run(tmp_path / "out").verdicts == {"violated": 1}
