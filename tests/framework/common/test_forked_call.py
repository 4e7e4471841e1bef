"""A forked call sees the state at the fork, cannot affect its parent, and leaves no process behind."""

import mmap
import os
import signal
import subprocess
import sys
import time
import warnings
from importlib.util import find_spec
from pathlib import Path

import pytest

from rayrdma.framework.common import forked_call
from rayrdma.framework.common.forked_call import fork_call
from tests.leftovers import wait_for

pytestmark = [pytest.mark.live, pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")]


def result_of(function, timeout_s=30):
    call = fork_call(function, timeout_s)
    wait_for(lambda: call.poll() is not None, "the child's exit")
    return call.result()


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def test_a_child_that_nobody_polls_leaves_no_zombie():
    call = fork_call(lambda: b"result", 30)
    process = Path(f"/proc/{call._running[0]}")
    wait_for(lambda: not process.exists(), "the child to be reaped")
    assert call.result() == b"result"


def test_the_child_sees_the_state_at_the_fork():
    items = [b"first", bytes(1 << 20)]
    call = fork_call(lambda: time.sleep(0.1) or b"".join(items), 30)
    items[0] = b"later"
    wait_for(lambda: call.poll() is not None, "the child's exit")
    assert (call.poll(), call.result()[1:6]) == (5 + (1 << 20), b"irst\0")


def test_a_child_that_would_read_shared_memory_fails():
    with mmap.mmap(-1, 4096) as shared:
        assert result_of(lambda: shared[:8]) == b""


def test_a_child_cannot_use_the_files_of_its_parent(tmp_path):
    with open(tmp_path / "file", "wb", buffering=0) as file:
        assert result_of(lambda: b"%d" % file.write(b"text")) == b""
    assert (tmp_path / "file").read_bytes() == b""


def test_the_output_of_a_child_is_discarded(capfd):
    assert result_of(lambda: b"".join(b"%d" % os.write(descriptor, b"text") for descriptor in (1, 2))) == b"44"
    assert capfd.readouterr() == ("", "")


@pytest.mark.filterwarnings("default")
def test_a_child_leaves_a_warning_to_its_parent():
    assert result_of(lambda: warnings.warn("lossy", stacklevel=1) or b"result") == b""


@pytest.mark.parametrize("failure", [lambda: 1 / 0, sys.exit, signal.pause, lambda: (b"part", None)])
def test_a_failure_gives_no_result(failure):
    assert result_of(failure, timeout_s=1) == b""


def test_a_process_does_not_fork_without_free_memory(monkeypatch):
    monkeypatch.setattr(forked_call, "free_ram_bytes", lambda: 1 << 20)
    assert fork_call(lambda: b"result", 30) is None


def test_dropping_a_call_ends_its_child():
    call = fork_call(signal.pause, 30)
    (pid,) = call._running
    del call
    wait_for(lambda: not Path(f"/proc/{pid}").exists(), "the child to be reaped")


def test_a_child_ends_with_its_parent():
    program = (
        "import signal; from rayrdma.framework.common.forked_call import fork_call;"
        "call = fork_call(signal.pause, 600); print(*call._running, flush=True); signal.pause()"
    )
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as parent:
        child = int(parent.stdout.readline())
        parent.kill()
    wait_for(lambda: not is_running(child), "the child's exit")


def test_a_child_that_hangs_is_reported(caplog):
    assert result_of(lambda: time.sleep(30), timeout_s=1) == b""
    wait_for(lambda: "a forked copy of this replica hung" in caplog.text, "the warning")


@pytest.mark.slow
@pytest.mark.skipif(not find_spec("torch"), reason="needs PyTorch")
def test_a_child_digests_a_tensor_after_its_parent_has_used_openmp():
    program = """
import torch
from rayrdma.framework.common.forked_call import fork_call
from rayrdma.framework.core.serde.digest import digest
torch.set_num_threads(2)
weights = torch.zeros(1000, 1000) + 1
call = fork_call(lambda: b"%d" % digest(weights), 10)
assert call.result() == b"%d" % digest(weights)
"""
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.mark.slow
def test_a_child_that_makes_progress_outlasts_its_timeout():
    def work():
        deadline = time.monotonic() + 4
        while time.monotonic() < deadline:
            pass
        return b"done"

    assert fork_call(work, 3).result() == b"done"
