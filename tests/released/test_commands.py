"""Commands end as they did in 8423f0c3, and print every key that they printed there. `commands.py` recorded them."""

import json
from pathlib import Path

import pytest

from .commands import describe_inspections, describe_ray_run, run_json
from .surface import read

FILES = Path(__file__).parent / "files" / "8423f0c3"
RAY_RUNS = read((FILES / "ray-runs.txt").read_text())
REPLAYS = [json.loads(line) for line in (FILES / "replays.jsonl").read_text().splitlines()]


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("name", RAY_RUNS)
def test_a_run_on_ray(on_ray, name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert describe_ray_run(name) >= RAY_RUNS[name]


@pytest.mark.slow
def test_calls_show_cancel_and_stop(simulated_cluster):
    today, released = describe_inspections(simulated_cluster), read((FILES / "inspection.txt").read_text())
    assert not {line: lost for line, items in released.items() if (lost := items - today[line])}


@pytest.mark.parametrize("run", REPLAYS, ids=lambda run: f"{run['replay']['protocol']}-{run['verdict']}")
def test_a_recorded_run_is_reproduced(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("replay.json").write_text(json.dumps(run["replay"]))
    code, result = run_json("replay replay.json")
    assert code == run["exit"]
    assert (result["verdict"], result["decisions"]) == (run["verdict"], run["decisions"])
