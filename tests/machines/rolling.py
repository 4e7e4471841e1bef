"""One machine after the other gets another version of this package, the head last, while an object is called on all::

python -m tests.machines.rolling --rounds 2
"""

from __future__ import annotations

import argparse
import contextlib
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import rayrdma
from rayrdma.version import VERSION
from tests.leftovers import wait_for
from tests.machines.callers import OVER
from tests.machines.hosts import CLUSTER, ENVIRONMENT, MACHINES, NOTICING, machines, on_machines
from tests.machines.storm import judge
from tests.ray_home import use_ray_home

CHECKOUT = Path(__file__).parents[2]
REDIS = "10.77.0.254"
BEGINS = "import ray; from tests.machines.callers import *; ray.init(log_to_driver=False, logging_level='error'); "
VERSIONS = """from rayrdma.framework.caller.refs.ray_actors import gateways_of
print(json.dumps([ray.get(actor.versions.remote())[1] for actor in gateways_of("texts").values()]))"""


@contextlib.contextmanager
def redis(folder: Path) -> Iterator[None]:
    """A Redis in the switch between the machines, so on none of them."""
    inside = ["ip", "netns", "exec", f"{CLUSTER}-switch"]
    subprocess.run([*inside, "ip", "addr", "add", f"{REDIS}/24", "dev", "br0"], check=True)
    server = [*inside, "redis-server", "--bind", REDIS, "--protected-mode", "no", "--save", ""]
    with subprocess.Popen(server, cwd=folder, stdout=subprocess.DEVNULL) as started:
        try:
            yield
        finally:
            started.kill()


class Rolling:
    """Three machines, each with a version of this package and a program that calls the object."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.paths: dict[int, str] = {}
        self.callers: dict[int, tuple[str, subprocess.Popen[str]]] = {}

    def install(self, version: str) -> str:
        """The PYTHONPATH of a version."""
        package = self.folder / f"v{version}" / "rayrdma"
        shutil.copytree(Path(rayrdma.__file__).parent, package)
        (package / "version.py").write_text((package / "version.py").read_text().replace(VERSION, version))
        return f"{package.parent}:{CHECKOUT}"

    def boot(self, machine: int, path: str) -> None:
        self.paths[machine] = path
        head = {"RAY_REDIS_ADDRESS": f"{REDIS}:6379", "RAY_ARGS": "--include-dashboard=false"} if machine == 0 else {}
        on_machines("join", str(machine), PYTHONPATH=path, **NOTICING, **head)

    def start(self, machine: int, *arguments: str) -> subprocess.Popen[str]:
        """A Python program there. It runs outside of the checkout, or Ray's workers would import from that."""
        command = [MACHINES, "exec", str(machine), sys.executable, *arguments]
        environment = ENVIRONMENT | {"PYTHONPATH": self.paths[machine]}
        return subprocess.Popen(command, env=environment, cwd=self.folder, stdout=subprocess.PIPE, text=True)

    def run(self, machine: int, *arguments: str) -> str:
        with self.start(machine, *arguments) as program:
            told, _ = program.communicate()
        assert program.returncode == 0, told
        return told

    def call(self, machine: int, version: str) -> None:
        name = f"{machine}-{version}"
        self.callers[machine] = name, self.start(machine, "-c", f"{BEGINS}call(Path('.'), {name!r})")
        wait_for((self.folder / name).exists, "a caller", 120)

    def end_calls(self, machine: int) -> None:
        name, caller = self.callers.pop(machine)
        (self.folder / f"{OVER}-{name}").touch()
        caller.communicate()
        assert caller.returncode == 0, f"the caller {name} has met an error"


def rolling(rounds: int) -> str:
    """What became of all calls."""
    with tempfile.TemporaryDirectory() as name, machines(BARE="1"), redis(folder := Path(name)):
        cluster, faults = Rolling(folder), []
        path = cluster.install("1.0")
        for machine in range(3):
            cluster.boot(machine, path)
        cluster.run(1, "-c", f"{BEGINS}make()")
        for machine in range(3):
            cluster.call(machine, "1.0")
        for version in (f"1.{1 + number}" for number in range(rounds)):
            path = cluster.install(version)
            for machine in 1, 2, 0:
                faults.append([time.monotonic(), "worker" if machine else "head", machine])
                cluster.end_calls(machine)  # Ray ends a drained machine as soon as no actor is there
                if machine:
                    cluster.run(0, "-c", f"{BEGINS}drain({machine})")
                on_machines("kill", str(machine))
                cluster.boot(machine, path)
                cluster.run(machine, "-m", "rayrdma", "status", "--wait", "healthy", "--timeout", "120")
                cluster.call(machine, version)
            assert set(json.loads(cluster.run(0, "-c", BEGINS + VERSIONS).splitlines()[-1])) == {version}
        (status,) = json.loads(cluster.run(0, "-m", "rayrdma", "status", "--json"))
        assert len(status["replicas"]) == 3, status
        for machine in range(3):
            cluster.end_calls(machine)
        return judge(folder, faults)


if __name__ == "__main__":
    use_ray_home()
    parser = argparse.ArgumentParser(description="Upgrade three machines, one after the other.")
    parser.add_argument("--rounds", type=int, default=2)
    print(rolling(parser.parse_args().rounds))
