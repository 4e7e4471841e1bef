"""The mutex that tells of a death."""

import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from rayrdma.system.process.robust_mutex import RobustMutex

HOLDS = """
import sys, time
from pathlib import Path
from rayrdma.system.process.robust_mutex import RobustMutex
mutex = RobustMutex(Path(sys.argv[1]))
mutex.hold()
print(flush=True)
time.sleep(60)
"""


def test_it_tells_everybody_of_its_holders_death(tmp_path: Path) -> None:
    mutex = RobustMutex.create(tmp_path / "mutex")
    assert not mutex.wait_for_holder_death(0), "nobody has held it yet"
    with subprocess.Popen([sys.executable, "-c", HOLDS, tmp_path / "mutex"], stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        holder.stdout.readline()
        assert not mutex.wait_for_holder_death(0)
        holder.send_signal(signal.SIGKILL)
        assert mutex.wait_for_holder_death(60)
        assert RobustMutex(tmp_path / "mutex").wait_for_holder_death(60), "a later waiter also learns of the death"
    recreated = RobustMutex.create(tmp_path / "mutex")
    assert not recreated.wait_for_holder_death(0)


def test_a_thread_that_ends_lets_it_go(tmp_path: Path) -> None:
    mutex = RobustMutex.create(tmp_path / "mutex")
    thread = threading.Thread(target=mutex.hold)
    thread.start()
    thread.join()
    assert mutex.wait_for_holder_death(60)


def test_there_is_none_where_nobody_made_one(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        RobustMutex(tmp_path / "mutex")
