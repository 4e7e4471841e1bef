"""A PID is used only in its own namespace. Here, the PID of an actor in another container names a bystander."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from rayrdma.actors import participant_actor, participants
from rayrdma.actors.participants import Participant, Participants
from rayrdma.actors.wiring import Wiring
from rayrdma.cli import main
from rayrdma.laboratory.experiment import Experiment

OTHER_CONTAINER = {"pid_namespace": "that of a container with the same /dev/shm"}


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(["sleep", "300"]) as process:
        yield process
        process.kill()


@pytest.fixture
def ray(monkeypatch: pytest.MonkeyPatch) -> Mock:
    mock = Mock()
    monkeypatch.setattr(participants, "ray", mock)
    monkeypatch.setattr(participant_actor, "ray", mock)
    monkeypatch.setattr(participant_actor, "why_no_device", lambda: "none")
    return mock


def run_with_processes(*locations: dict[str, Any]) -> Participants:
    """Return a run with an actor for each location, which is that of this process unless it says otherwise."""
    run = Participants(Wiring.of(Experiment("paxos").scenario()), ["node"])
    here = participant_actor.ParticipantHost().whereabouts([participant_actor.ray.get_runtime_context().get_node_id()])
    run.processes = [Participant(Mock(), [id], **here | location) for id, location in enumerate(locations)]
    return run


def test_an_actor_in_this_namespace_gets_sigkill(ray: Mock, child: subprocess.Popen[bytes]) -> None:
    run = run_with_processes({"pid": child.pid})
    run.kill(run.processes[0])
    assert child.wait() == -signal.SIGKILL


def test_an_actor_in_another_namespace_is_killed_through_ray(ray: Mock, child: subprocess.Popen[bytes]) -> None:
    run = run_with_processes({"pid": child.pid} | OTHER_CONTAINER)
    run.kill(run.processes[0])
    ray.kill.assert_called_once_with(run.processes[0].actor)
    child.terminate()  # an earlier SIGKILL would take precedence
    assert child.wait() == -signal.SIGTERM


def test_the_end_of_a_run_neither_resumes_nor_awaits_a_bystander(
    ray: Mock, child: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    child.send_signal(signal.SIGSTOP)
    os.waitpid(child.pid, os.WUNTRACED)
    monkeypatch.setattr(participants, "_is_running", lambda pid: pytest.fail("the run waits for the bystander"))
    run_with_processes({"pid": child.pid} | OTHER_CONTAINER).close(away=lambda node: False)
    assert os.waitpid(child.pid, os.WCONTINUED | os.WNOHANG) == (0, 0)


def test_a_failure_detector_gets_only_the_pids_of_its_namespace(ray: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    run = run_with_processes({"pid": 10}, {"pid": 11} | OTHER_CONTAINER, {"pid": 12})
    monkeypatch.setattr(run, "_start_actors", lambda: None)
    monkeypatch.setattr(run, "_plan_transports", Mock)
    monkeypatch.setattr(run, "_open_memories", lambda plan: {})
    monkeypatch.setattr(participants, "get_setup_results", lambda *_: [])
    run.set_up()
    pids = [party.actor.connect.remote.call_args.args[-1] for party in run.processes]
    assert pids == [{0: 10, 2: 12}, {1: 11}, {0: 10, 2: 12}]


@pytest.mark.parametrize(
    ("command", "module", "address"),
    [("bench", "suite", None), ("bench --transport verbs", "verbs", "auto")],
)
def test_a_benchmark_that_kills_by_pid_joins_no_cluster(
    monkeypatch: pytest.MonkeyPatch, command: str, module: str, address: str | None
) -> None:
    seen = []

    def measure(progress: object) -> None:
        seen.append(os.environ.get("RAY_ADDRESS"))

    stub = SimpleNamespace(run_bench=measure, run_verbs_bench=measure)
    monkeypatch.setitem(sys.modules, f"rayrdma.laboratory.bench.{module}", stub)
    monkeypatch.setenv("RAY_ADDRESS", "auto")
    assert main([*command.split(), "--json"]) == 0
    assert (seen, os.environ["RAY_ADDRESS"]) == ([address], "auto")
