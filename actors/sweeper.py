"""Folders in shared memory that do not outlive those who use them."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

# Removes the folder when the process that it is told of has ended, or ends itself when somebody else removed it.
# Those who are still writing there when it begins may add a file, so it looks again.
_SWEEPER = """
import ctypes, os, select, shutil, sys
folder, pid = sys.argv[1], int(sys.argv[2])
if os.fork():
    os._exit(0)
ended = select.poll()
try:
    ended.register(ctypes.CDLL(None).syscall(434, pid, 0), select.POLLIN)  # pidfd_open, which conda's Python lacks
    while not ended.poll(1000) and os.path.exists(folder):
        pass
except ValueError:
    pass  # it had ended before, so that was -1
while os.path.exists(folder):
    shutil.rmtree(folder, ignore_errors=True)
"""


def make_swept(folder: Path, until: int) -> None:
    """Make a private folder that is removed when the process ``until`` ends."""
    folder.mkdir(mode=0o700)
    subprocess.run(
        [sys.executable, "-S", "-E", "-c", _SWEEPER, str(folder), str(until)],
        stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
        start_new_session=True, check=True,
    )  # fmt: skip
