"""The command line with a real Ray: the live part of the table."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cli.command import run_alone

pytestmark = pytest.mark.live


@pytest.mark.slow
def test_the_live_part_of_the_table(on_ray: str, tmp_path: Path) -> None:
    finished = run_alone("table", "--engine", "ray", "--json", folder=tmp_path)
    assert finished.code == 0, finished
    table = finished.json
    assert table["holds"]
    assert table["rows"][3]["cells"][-1]["measured"] == "1,000 live"
    assert table["bounds"] == []
    assert [latency["protocol"] for latency in table["latencies"]] == [
        "disk-paxos", "paxos", "protected-memory-paxos", "hybrid-ben-or", "fast-and-robust",
    ]  # fmt: skip
    for latency in table["latencies"]:
        assert latency["rounds"] == len(latency["seconds"]) == 200
        assert 0 < latency["p50"] <= latency["p99"]
        assert latency["transports"] in ({}, {"shm": 9})
    assert [kill["protocol"] for kill in table["kills"]] == [
        "disk-paxos",
        "paxos",
        "protected-memory-paxos",
        "hybrid-ben-or",
    ]
    for kill in table["kills"]:
        assert set(kill["decisions"]) == {"p1", "p2"}
        assert len(set(kill["decisions"].values())) == 1
        assert next(iter(kill["decisions"].values())) in kill["inputs"]
    page = (tmp_path / table["folder"] / "table.html").read_text()
    assert "The leader killed in mid-round" in page
    assert "<svg" in page
