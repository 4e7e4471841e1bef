"""Programs outside of the cluster, which reach it by Ray Client."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import ray

import rayrdma
from tests.leftovers import wait_for
from tests.ports import free_port

PROGRAM = """
import sys
import ray
if sys.argv[2] == "before":  # Ray replaces its functions when a client connects
    from rayrdma import Counter
options = {"allow_multiple": True} if sys.argv[2] == "after" else {}
with ray.init(sys.argv[1], log_to_driver=False, **options) as client:
    import enum
    import rayrdma
    from rayrdma.framework.caller.sessions import placement_dialers
    from rayrdma.framework.caller.refs import actor_ref

    print(rayrdma.Counter("outside").add())

    def refuse(*args):
        raise PermissionError

    if sys.argv[2] == "before":  # this client shares the cluster's node, but acts as if a firewall were between them
        actor_ref.local_session_pool = refuse
        placement_dialers.probe_address = lambda *args: ConnectionRefusedError()

    class Color(enum.Enum):
        RED = 1

    @rayrdma.replicated
    class Journal:
        def __init__(self):
            self.lines = []

        def add(self, line):
            self.lines.append(line)
            return self.lines

        def echo(self, value):
            return value

    journal = Journal.options(name="journal", namespace="clients", get_if_exists=True).remote()
    assert ray.get(journal.echo.remote(Color.RED), timeout=60) is Color.RED
    if sys.argv[2] == "before":
        assert type(ray.get(journal.echo.remote(ray.put(KeyError())))) is KeyError
    for number in range(20):  # these are still unfinished when the client disconnects
        journal.add.remote(ray.put(number) if number % 2 else number)
client.disconnect()
"""

TWO_CLIENTS = """
import asyncio, sys
import ray, rayrdma

@rayrdma.replicated
class Gate:
    def __init__(self):
        self.event = asyncio.Event()

    async def enter(self):
        return await self.event.wait()

    def open(self):
        self.event.set()
        return 1

class Wider:
    def open(self):
        return 2

first, second = (ray.init(address, allow_multiple=True, log_to_driver=False) for address in sys.argv[1:])
with first:
    earlier = Gate.remote()
    ray.get(earlier.open.remote())
    earlier.upgrade(Wider)
    assert earlier.open() == 2
    earlier.stop()
with second:
    gate = Gate.remote()
    waiting = gate.enter.remote()
first.disconnect()
with second:
    print(sum(ray.get([waiting, gate.open.remote()], timeout=60)))
    gate.stop()
second.disconnect()
"""


@contextmanager
def client_server() -> Iterator[str]:
    """Yield the address of a new server, which leaves the cluster when its client does."""
    port = free_port()
    address = ray.get_runtime_context().gcs_address
    server = [sys.executable, "-m", "ray.util.client.server", f"--address={address}", "--host=127.0.0.1"]
    with subprocess.Popen(
        [*server, f"--port={port}", "--mode=specific-server"], stderr=subprocess.PIPE, text=True
    ) as run:
        try:
            wait_for(lambda: "Starting Ray Client server" in run.stderr.readline(), "the server")
            yield f"ray://127.0.0.1:{port}"
        finally:
            run.terminate()


def run_program(program: str, *arguments: str) -> int:
    environment = {name: value for name, value in os.environ.items() if name != "RAY_ADDRESS"}
    return int(subprocess.check_output([sys.executable, "-c", program, *arguments], env=environment, timeout=120))


def run_client(imported: str) -> int:
    with client_server() as address:
        return run_program(PROGRAM, address, imported)


@pytest.mark.slow
@pytest.mark.live
def test_closing_one_client_leaves_the_calls_of_another(on_ray: str, capfd: pytest.CaptureFixture[str]) -> None:
    with client_server() as first, client_server() as second:
        assert run_program(TWO_CLIENTS, first, second) == 2
    assert "renewal failed" not in capfd.readouterr().err  # of the upgrade's lock


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.versions
def test_a_ray_client_creates_finds_and_calls_actors(on_ray: str) -> None:
    assert [run_client("after"), run_client("before")] == [1, 2]
    journal = rayrdma.get_actor("journal", namespace="clients")
    lines = journal.add("end")
    journal.stop()
    rayrdma.Counter("outside").stop()
    assert lines == [*range(20), *range(20), "end"]
