"""rayrdma works under a Python that was built with old Linux headers, and names the remedy on other systems."""

import ast
import os
import re
import signal
import subprocess
import sys

import pytest

from tests.test_imports import imports, modules

MISSING_IN_OLD_BUILDS = re.compile(
    r"""fcntl\.F_(\w+_SEALS|[GS]ETPIPE_SZ|OFD_\w+|SEAL_\w+)
    | mmap\.MADV_(FREE|HUGEPAGE|NOHUGEPAGE)
    | os\.((GRND|MFD|RWF)_\w+|O_PATH|O_TMPFILE|P_PIDFD|SEEK_DATA|SEEK_HOLE)
    | os\.(copy_file_range|getrandom|memfd_create|pidfd_open)
    | resource\.(RLIMIT_RTTIME|prlimit)
    | select\.EPOLLEXCLUSIVE
    | signal\.pidfd_send_signal
    | socket\.(IPPROTO_MPTCP|IPV6_(DONTFRAG|PATHMTU|RECVPATHMTU)|IP_BIND_ADDRESS_NO_PORT|MSG_FASTOPEN|SO_INCOMING_CPU)
    | socket\.TCP_(FASTOPEN|NOTSENT_LOWAT|USER_TIMEOUT)
    | time\.CLOCK_(BOOTTIME|TAI)""",
    re.VERBOSE,
)
"""What Debian's Python has, and conda-forge's builds up to 3.11.9 and 3.12.4 lack, except for rare socket families."""

ON_A_MAC = """
import os, select, sys, sysconfig
import psutil, ray, zmq  # their own builds are for Linux

sysconfig.get_config_vars()  # its data is found by the name of the platform
sys.platform = "darwin"
for module in os, select:
    for name in dir(module):
        if name.lower().startswith(("epoll", "eventfd", "efd_")):
            delattr(module, name)
import rayrdma
from rayrdma.cli import main

for name in *rayrdma.__all__, "testing":
    try:
        getattr(rayrdma, name)
    except rayrdma.EnvironmentProblem:
        print(name)
assert rayrdma.Experiment("paxos").run().verdict == "decided"

class Own(rayrdma.Protocol):
    name = "own"

    async def propose(self, value):
        self.process.decide("v0")

assert rayrdma.Experiment(Own).run().verdict == "decided"
sys.exit(main(["ls", "."]))
"""


@pytest.mark.slow
def test_no_module_uses_a_name_that_old_builds_of_python_lack():
    used = []
    for path, tree in modules().items():
        used += [(path, name) for name, _ in imports(path)]
        for node in ast.walk(tree):
            if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
                used.append((path, f"{node.value.id}.{node.attr}"))
    assert ("transports/local_socket.py", "os.eventfd") in used
    missing = [(path, name) for path, name in used if MISSING_IN_OLD_BUILDS.fullmatch(name)]
    assert not missing, "define a constant in rayrdma/system/linux_constants.py, and call a function through ctypes"


@pytest.mark.slow
def test_another_system_gets_one_line_and_keeps_the_simulator(tmp_path):
    done = subprocess.run([sys.executable, "-c", ON_A_MAC], cwd=tmp_path, capture_output=True, text=True)
    assert re.fullmatch("rayrdma: .* need Linux, not darwin; use a Linux container .*\n", done.stderr), done.stderr
    assert done.returncode == 69
    assert {"replicated", "Dict", "get_actor", "testing"} <= {*done.stdout.split()}


WITHOUT_LINUX = """
import fcntl, os, select, sys, sysconfig
import psutil  # its build for macOS needs no /proc, but this one does

psutil.virtual_memory = lambda memory=psutil.virtual_memory(): memory

def hide_linux_files(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys/", "/dev/shm")):
        raise FileNotFoundError(2, "No such file or directory", arguments[0])

sysconfig.get_config_vars()
sys.platform = "darwin"
del fcntl.F_SETSIG, os.sched_getaffinity, select.epoll
sys.addaudithook(hide_linux_files)
"""
"""A ``sitecustomize`` module, so that it also applies to worker processes."""

KILLED_DURING_A_CALL = """
from functools import partial
from rayrdma.clusters.isolation import call_isolated

call_isolated(partial(exec, "import os, time; os.kill(os.getppid(), 9); time.sleep(120)"))
"""


def run_without_linux(folder, *arguments):
    (folder / "sitecustomize.py").write_text(WITHOUT_LINUX)
    environment = os.environ | {"PYTHONPATH": str(folder)}
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=60)


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize(
    "command",
    [
        "topology petersen",
        "run mm-paxos --topology pair.dot",
        "explore paxos --budget 200",
        "scale --topology ring --processes 100 --coin common --engine sim",
    ],
)
def test_the_simulator_and_graphs_need_no_linux(tmp_path, command):
    (tmp_path / "pair.dot").write_text("graph { a -- b }")
    done = run_without_linux(tmp_path, "-m", "rayrdma", *command.split())
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.live
def test_a_worker_ends_with_its_parent_without_linux(tmp_path):
    """The worker inherits standard error, so the call returns only after it has exited."""
    done = run_without_linux(tmp_path, "-c", KILLED_DURING_A_CALL)
    assert (done.returncode, done.stderr) == (-signal.SIGKILL, "")
