"""A Ray that is there already: initialised by the user, or reached by its address or by a job."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests import monitoring
from tests.cli.command import ROOT, run_alone
from tests.heads import RAY, authenticate, head, is_listening, node
from tests.leftovers import processes, wait_for
from tests.ports import free_port

JOINS = """
import ray
from rayrdma import Experiment, RunConfig, ScalingConfig
sizes = dict(num_cpus=2, object_store_memory=2**27)
ray.init("local", include_dashboard=False, _temp_dir={folder!r}, logging_level="error", **sizes)
pid = ray._private.worker._global_node.all_processes["raylet"][0].process.pid
scaling = ScalingConfig(memories=1, processes_per_actor=3)
result = Experiment("protected-memory-paxos", scaling=scaling, run=RunConfig("ray")).run()
assert result.verdict == "decided", result
assert ray.is_initialized()
assert pid == ray._private.worker._global_node.all_processes["raylet"][0].process.pid
ray.shutdown()
"""


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "rayrdma", "run", "protected-memory-paxos", "--engine", "ray", "--json"]
    return subprocess.run([*command, *arguments], capture_output=True, text=True, stdin=subprocess.DEVNULL)


def decided(*arguments: str) -> dict[str, Any]:
    done = run(*arguments)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    result: dict[str, Any] = json.loads(done.stdout)
    assert result["verdict"] == "decided"
    return result


@pytest.mark.machines
def test_a_ray_that_the_user_initialised_is_joined_and_left_running(authenticated: Path) -> None:
    script = JOINS.format(folder=str(authenticated / "ray"))
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stderr


@pytest.mark.machines
@pytest.mark.timeout(900)
def test_a_cluster_of_two_nodes_is_reached_by_its_address_and_by_a_job(
    private: tuple[str, Path], authenticated: Path
) -> None:
    """The job is `examples/job.py`, submitted as a user would. This Ray also has its metrics scraped."""
    mark, _ = private
    # The port of the agent that runs jobs is fixed unless it is given: two Rays of one host would quarrel over it.
    dashboard, agent = free_port(), free_port()
    brought = yaml.safe_load((ROOT / "clusters/manifests/runtime_env.yaml").read_text())
    del brought["pip"]  # all that is here
    options = ["--dashboard-host=127.0.0.1", f"--dashboard-port={dashboard}", f"--dashboard-agent-listen-port={agent}"]
    metrics = [free_port(), free_port()]
    with (
        head(authenticated, *options, f"--metrics-export-port={metrics[0]}") as address,
        node(authenticated, "second", f"--address={address}", f"--metrics-export-port={metrics[1]}"),
    ):
        # Workers come and go; one that has just begun has not its name yet.
        alone = {pid for pid, command in processes(mark).items() if not re.search("ray::IDLE|default_worker", command)}
        # These nodes would share memory.
        joined = ["--address", address, "--out", str(authenticated / "runs")]
        transports = decided(*joined, "--transport", "tcp")["transports"]
        assert transports == {"tcp": 9}
        graph = ["--topology", "random-regular", "--degree", "16", "--processes", "2000"]
        scaled = run_alone("scale", *graph, "--coin", "common", "--json", *joined, folder=authenticated).json
        assert (scaled["verdict"], scaled["shards"]) == ("decided", 4)
        assert [machine["processes"] for machine in scaled["machines"]] == [1000, 1000]
        wait_for(lambda: is_listening(agent), "the agent that runs jobs")  # a failed submission takes seconds
        job = wait_for(lambda: submit(brought, dashboard), "the head to take jobs")
        assert alone
        assert alone <= set(processes(mark))
        environment = os.environ | {"RAY_ADDRESS": address, "PYTHONPATH": str(ROOT)}
        subprocess.run([sys.executable, "-m", monitoring.__name__, authenticated / "kept"], env=environment, check=True)
        for number in (1, 2):
            done = subprocess.run(
                [sys.executable, ROOT / "examples/jobs.py"], env=environment, capture_output=True, text=True
            )
            assert done.stdout == f"job {number} of this cluster\n", done.stderr
        monitoring.expect_all_exported(metrics)
    assert job.returncode == 0, job.stdout + job.stderr
    assert "decided: 3 of 3 processes decided 'red'" in job.stdout
    # On one host they share memory, whatever nodes they are on.
    assert "2 delays, transports {'shm': 9}" in job.stdout
    assert "succeeded" in job.stdout
    assert not [command for command in processes(mark).values() if "/raylet " in command]


def submit(brought: dict[str, Any], dashboard: int) -> subprocess.CompletedProcess[str] | None:
    """None if nobody takes jobs yet."""
    options = ["--runtime-env-json", json.dumps(brought), "--working-dir", "examples"]
    submitted = subprocess.run(
        [RAY, "job", "submit", *options, "--", sys.executable, "job.py"],
        cwd=ROOT,
        env=os.environ | {"RAY_API_SERVER_ADDRESS": f"http://127.0.0.1:{dashboard}", "NO_COLOR": "1"},
        capture_output=True,
        text=True,
    )
    return None if "No available agent" in submitted.stdout + submitted.stderr else submitted


ASKS = """
import sys
from rayrdma.cli import main
for address in sys.argv[2:]:
    print(main(["run", "protected-memory-paxos", "--engine", "ray", "--out", sys.argv[1], "--address", address]))
"""


@pytest.mark.slow
@pytest.mark.live
def test_an_address_where_no_ray_is_is_one_line_within_seconds(tmp_path: Path) -> None:
    addresses = ["127.0.0.1:9", "nonsense", "127.0.0.1:port", "nohost.invalid:6379"]
    done = subprocess.run([sys.executable, "-c", ASKS, str(tmp_path), *addresses], capture_output=True, text=True)
    assert done.stdout == "69\n" * len(addresses)
    for address, line in zip(addresses, done.stderr.splitlines(), strict=True):
        assert line.startswith(f"rayrdma: no Ray answers at {address} (")
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.live
def test_a_ray_that_takes_another_token_is_named(on_ray: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in authenticate(tmp_path).items():
        monkeypatch.setenv(name, value)
    done = subprocess.run([sys.executable, "-m", "rayrdma", "status"], capture_output=True, text=True)
    assert done.returncode == 69
    *_, line = done.stderr.splitlines()  # Ray itself says something before
    assert line.startswith(
        f"rayrdma: the Ray cluster at {os.environ['RAY_ADDRESS']} refuses this process; set RAY_AUTH_MODE="
    )


@pytest.mark.slow
@pytest.mark.live
def test_status_takes_only_the_ray_that_the_users_folder_names(on_ray: str, tmp_path: Path) -> None:
    """Another Ray is in the list of processes all the while."""
    environment = os.environ | {"RAY_TMPDIR": str(tmp_path)}
    address = environment.pop("RAY_ADDRESS")

    def status() -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", "rayrdma", "status"], env=environment, capture_output=True, text=True
        )

    assert status().stderr.startswith("rayrdma: you have no Ray cluster running on this host; specify a cluster with")
    (tmp_path / "ray").mkdir()
    (tmp_path / "ray" / "ray_current_cluster").write_text(address)
    assert status().stdout.startswith("no replicated actors found")
