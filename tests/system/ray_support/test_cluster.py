"""A command that cannot join a running Ray gives Ray's reason."""

import signal
import socket

import pytest
import ray

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.cluster import AUTO_ADDRESS, ray_session

MISMATCH = (
    "Version mismatch: The cluster was started with:\n    Ray: 2.61.0\n    Python: 3.11.2\n"
    "This process on node a was started with:\n    Ray: 2.50.1\n    Python: 3.11.2\n"
)


@pytest.fixture
def listener(tmp_path, monkeypatch):
    """A socket that stands for this user's cluster."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        (tmp_path / "ray").mkdir()
        (tmp_path / "ray" / "ray_current_cluster").write_text(f"127.0.0.1:{listener.getsockname()[1]}")
        monkeypatch.setenv("RAY_TMPDIR", str(tmp_path))
        monkeypatch.setattr(ray, "is_initialized", lambda: False)
        monkeypatch.setattr(ray, "shutdown", lambda: None)
        yield listener


def failure(monkeypatch, address, error, runtime_env=None):
    def init(**options):
        raise error

    monkeypatch.setattr(ray, "init", init)
    with pytest.raises(EnvironmentProblem) as raised, ray_session(address, runtime_env=runtime_env):
        pass
    assert "\n" not in str(raised.value)
    return str(raised.value)


@pytest.mark.parametrize("is_auto", [True, False])
@pytest.mark.parametrize(
    ("error", "words"),
    [
        (RuntimeError(MISMATCH), ["2.61.0", "2.50.1", "use the cluster's versions"]),
        (RuntimeError("Your pyproject.toml is not in the working_dir."), ["pyproject.toml is not in the working_dir"]),
    ],
)
def test_a_ray_that_listens_is_not_reported_as_absent(listener, monkeypatch, is_auto, error, words):
    line = failure(monkeypatch, AUTO_ADDRESS if is_auto else f"127.0.0.1:{listener.getsockname()[1]}", error)
    assert line.startswith("cannot join the Ray cluster")
    assert [each for each in words if each not in line] == []


def test_a_bad_runtime_environment_is_named(listener, monkeypatch):
    line = failure(monkeypatch, AUTO_ADDRESS, ValueError("no such field"), {"pip": 1})
    assert line == "Ray cannot use this runtime environment: no such field; correct it"


def test_a_ray_that_does_not_listen_is_absent(listener, monkeypatch):
    address = f"127.0.0.1:{listener.getsockname()[1]}"
    listener.shutdown(socket.SHUT_RDWR)  # the port stays ours
    assert failure(monkeypatch, AUTO_ADDRESS, AssertionError()).startswith("you have no Ray cluster running")
    assert failure(monkeypatch, address, AssertionError()).startswith(f"no Ray answers at {address} (")
    assert failure(monkeypatch, "no port", ValueError("malformed")).startswith("no Ray answers at no port (malformed)")


@pytest.mark.parametrize(("presses", "expected"), [(1, ["connected", "shut down"]), (2, [])])
def test_one_ctrl_c_lets_ray_finish_connecting_and_then_disconnects(listener, monkeypatch, presses, expected):
    steps = []

    def init(**options):
        for _ in range(presses):
            signal.raise_signal(signal.SIGINT)
        steps.append("connected")

    monkeypatch.setattr(ray, "init", init)
    monkeypatch.setattr(ray, "shutdown", lambda: steps.append("shut down"))
    usual = signal.signal(signal.SIGINT, signal.default_int_handler)  # it is ignored in the background of a script
    try:
        with pytest.raises(KeyboardInterrupt), ray_session(AUTO_ADDRESS):
            steps.append("entered")
        assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
    finally:
        signal.signal(signal.SIGINT, usual)
    assert steps == expected
