"""What differs between versions of Ray: its private names, its settings, its channels, and how it says why it fails."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
import ray

from rayrdma import EnvironmentProblem, Experiment, RunConfig
from rayrdma.system.ray_support import cluster, fork_server, ray_private
from tests.cli.command import environment

NAMES = [
    path
    for name, value in vars(ray_private).items()
    if name.isupper()
    for path in ([value] if isinstance(value, str) else value)
]


@pytest.mark.versions
def test_ray_has_each_private_name() -> None:
    assert fork_server.PROGRAM in NAMES
    assert [path for path in NAMES if ray_private.find(path) is None] == []


WITHOUT = """
import os, signal
import rayrdma
from rayrdma.system.ray_support import cluster, ray_private
for name, value in list(vars(ray_private).items()):
    if name.isupper():
        setattr(ray_private, name, "ray.gone.name" if isinstance(value, str) else ["ray.gone"])
cluster.FAST_RETRY_ENVIRONMENT["RAY_a_setting_that_is_gone"] = "1"
with cluster.ray_session():
    counter = rayrdma.replicated(replicas=1)(type("Answer", (), {"get": lambda _: 42})).remote()
    print(counter.get())
    counter.stop()
"""


@pytest.mark.slow
@pytest.mark.live
def test_a_ray_that_lacks_all_of_them_is_started_and_has_objects(private: tuple[str, Path]) -> None:
    done = subprocess.run([sys.executable, "-c", WITHOUT], env=environment(), capture_output=True, text=True)
    assert done.stdout == "42\n", done.stderr


def test_a_ray_that_does_not_tell_the_state_of_an_actor_is_named() -> None:
    with pytest.raises(EnvironmentProblem, match=f"cannot read an actor's state from Ray {ray.__version__}; upgrade"):
        ray_private.actor_entry(object())


@pytest.mark.parametrize(
    ("said", "line"),
    [
        (
            "Failed to start GCS.  Last 2 lines of error files:\n"
            "[2026-12-25 21:43:28,401 I 11136 11136] (gcs_server) gcs_server_main.cc:95: Ray cluster metadata\n"
            "[2026-12-25 21:43:28,407 C 11136 11136] (gcs_server) ray_config.cc:60: Received unexpected parameter x\n"
            "\n.Please check /tmp/logs/gcs_server.out for details. Last connection error: None",
            "Failed to start GCS: Received unexpected parameter x",
        ),
        ("Failed to start GCS.  Last 1 lines of error files:\n\nno room", "Failed to start GCS: no room"),
        ("The path is too long\nand more", "The path is too long"),
        ("", "RuntimeError"),
    ],
)
def test_the_line_has_the_reason(said: str, line: str) -> None:
    assert cluster._one_line_reason(RuntimeError(said)) == line


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.versions
@pytest.mark.parametrize("transport", ["shm", "ray-channel"])
def test_an_experiment_decides(on_ray: str, transport: str) -> None:
    result = Experiment("protected-memory-paxos", run=RunConfig("ray", transport, rounds=3, timeout=120)).run()
    assert (result.verdict, result.transports) == ("decided", {transport: 9}), result.reason


BACKGROUND = """
import threading, ray
from rayrdma.system.ray_support.ray_private import never_start_ray
ray.init = lambda: print("started by", threading.current_thread().name) or exit()
def job():
    never_start_ray()
    for call in ray.nodes, lambda: ray.get_actor("any"):
        try:
            call()
        except Exception as error:
            print(error)
thread = threading.Thread(target=job)
thread.start()
thread.join()
ray.get_actor("any")
"""


@pytest.mark.versions
def test_a_background_job_does_not_start_a_ray() -> None:
    done = subprocess.run([sys.executable, "-c", BACKGROUND], env=environment(), capture_output=True, text=True)
    *refusals, last = done.stdout.splitlines()
    assert (len(refusals), last) == (2, "started by MainThread"), done.stderr
    assert refusals[1].startswith("this process is no longer connected to Ray")


SLOW_START = """
import sys
import ray
from ray._private import services
from rayrdma import EnvironmentProblem
from rayrdma.system.ray_support import cluster
get_node, failures = services.get_node, list(range(int(sys.argv[1])))
def time_out(*arguments):
    if failures:
        failures.pop()
        raise Exception("The current node timed out during startup. This could happen because ...")
    return get_node(*arguments)
services.get_node = time_out
try:
    with cluster.ray_session():
        print(ray.get(ray.remote(lambda: 42).remote()))
except EnvironmentProblem as error:
    print(error)
"""


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize(("failures", "expected"), [("1", "42"), ("2", "if the host is busy, try again later")])
def test_a_start_that_times_out_is_repeated_once(private, failures, expected):
    command = [sys.executable, "-c", SLOW_START, failures]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True)
    assert expected in done.stdout, done.stderr
