"""Steps with real clients, real servers and real kills."""

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
import time
import uuid

import aiohttp
import httpx
import psycopg
import pytest
import ray

import rayrdma
from tests.framework.outside.callees import Async, apply, create
from tests.framework.steps import clients
from tests.framework.steps.postgresql import postgresql
from tests.framework.steps.samples import do
from tests.leftovers import runs as is_running
from tests.leftovers import wait_for

pytestmark = [pytest.mark.live, pytest.mark.slow]


@pytest.fixture
def actor(on_ray, tmp_path):
    actor = create(Async, [], name="stepping", storage_path=str(tmp_path / "storage"))
    yield actor
    actor.stop(delete=True)


@pytest.fixture
def service():
    with clients.http_service() as service:
        yield service


def kill_leader(actor):
    os.kill(actor.status().leader.pid, signal.SIGKILL)


def test_http_clients_share_their_connections_and_raise_their_own_errors(actor, service):
    def request(get, url=service.url, **query):
        return actor.wait(lambda self: get(url, **query))

    for get in clients.get_with_httpx, clients.get_with_aiohttp:
        assert len({request(get) for _ in range(3)}) == 1
    with pytest.raises(httpx.HTTPStatusError) as caught:
        request(clients.get_with_httpx, status=503)
    assert caught.value.response.status_code == 503
    with pytest.raises(aiohttp.ClientResponseError, match="Service Unavailable") as caught:
        request(clients.get_with_aiohttp, status=503)
    assert (caught.value.status, caught.value.headers["retry-after"]) == (503, "3")
    with pytest.raises(aiohttp.ClientConnectorError, match="Cannot connect to host"):
        request(clients.get_with_aiohttp, service.url.replace("http", "https"))
    with pytest.raises(httpx.HTTPStatusError):
        request(clients.get_with_retries, status=503, key="retried")
    assert service.keys.count("retried") == 3
    assert not actor.status().nondeterministic
    with pytest.raises(rayrdma.UsageError, match=r"with @rayrdma\.step"):
        request(lambda url: httpx.AsyncClient(trust_env=False).get(url))


def test_a_thousand_requests_are_in_flight_and_only_they_are_repeated_after_a_kill(actor, service):
    async def orders(self, url):
        await clients.get_with_aiohttp(url, key=f"done {uuid.uuid4()}")
        await clients.get_with_aiohttp(url, key=f"held {uuid.uuid4()}", hold=1)

    call = actor.wait.remote(lambda self, url: asyncio.gather(*[orders(self, url) for _ in range(1000)]), service.url)
    wait_for(lambda: len(service.keys) == 2000, "all requests")
    assert actor.run(lambda self: "served meanwhile") == "served meanwhile"
    held = sorted(key for key in service.keys if key.startswith("held"))
    kill_leader(actor)
    service.released.set()
    assert len(ray.get(call)) == len(held) == 1000
    assert sorted(service.keys[2000:]) == held


def check_database(actor, address, duplicate_error):
    async def executes(self, statement):
        await asyncio.sleep(0.01)
        return clients.execute(address, statement)

    actor.wait(executes, "CREATE TABLE sales (id INTEGER PRIMARY KEY)")
    actor.wait(executes, "INSERT INTO sales VALUES (1)")
    kill_leader(actor)
    actor.run(lambda self: clients.execute(address, "INSERT INTO sales VALUES (2)"))
    with pytest.raises(duplicate_error):
        actor.wait(executes, "INSERT INTO sales VALUES (1)")
    assert actor.look(lambda self: clients.execute(address, "SELECT id FROM sales ORDER BY id")) == [(1,), (2,)]
    assert not actor.status().nondeterministic


def test_sqlite(actor, tmp_path):
    check_database(actor, str(tmp_path / "sales.db"), sqlite3.IntegrityError)


def test_postgresql(actor):
    with postgresql() as address:
        check_database(actor, address, psycopg.errors.UniqueViolation)
        assert actor.wait(lambda self: clients.query_async(address, "SELECT sum(id) FROM sales")) == [(3,)]


def test_stop_ends_the_subprocesses_of_hanging_steps(actor, tmp_path):
    assert actor.run(lambda self: clients.shell("echo blocking")) == "blocking\n"
    assert actor.wait(lambda self: clients.shell_async("echo awaited")) == "awaited\n"
    with pytest.raises(subprocess.CalledProcessError, match="status 3"):
        actor.wait(lambda self: clients.shell.remote("exit 3"))
    pids = tmp_path / "pids"
    pids.touch()
    command = f"sleep 100 & echo $! >> {pids}; wait"
    for count, start in enumerate((clients.shell_async, clients.shell.remote, clients.shell), 1):
        actor.wait.remote(lambda self, start: start(command), start)
        wait_for(lambda count=count: len(pids.read_text().split()) == count, "the subprocess")
    began = time.monotonic()
    actor.stop(delete=True)
    wait_for(lambda: not any(is_running(int(pid)) for pid in pids.read_text().split()), "the subprocesses' end", 20)
    assert time.monotonic() - began < 60


def test_crashes_and_huge_results_fail_only_their_calls(actor):
    with pytest.raises(rayrdma.EnvironmentProblem, match="its process died 3 times"):
        actor.wait(lambda self: do.remote(os._exit, 1))
    for start in do, do.remote:
        with pytest.raises(rayrdma.UsageError, match="takes 1,024 MiB, and the limit is 256"):
            actor.wait(lambda self, start: start(bytes, 1 << 30), start)
    with pytest.raises(ValueError, match="invalid literal"):
        actor.run(lambda self: do(lambda: ray.get(apply.remote(int, "x"))))
    assert actor.run(lambda self: len(do(os.urandom, 40 << 20))) == 40 << 20
    assert not actor.status().nondeterministic


SCRIPT = """
import dataclasses, sqlite3, ray, rayrdma
ray.init(namespace="script")
connection = None

@dataclasses.dataclass
class Row:
    value: int

class Empty(Exception): pass

@rayrdma.step
def connect():
    global connection
    connection = sqlite3.connect(":memory:", check_same_thread=False)

@rayrdma.step
def double(row):
    assert type(row) is Row
    if not row.value:
        raise Empty
    return Row(*connection.execute("SELECT 2 * ?", (row.value,)).fetchone())

@rayrdma.replicated
class Table:
    async def open(self):
        connect()
        await connect.remote()

    async def quadruple(self, value):
        try:
            return await double.remote(double(Row(value))) == Row(4 * value)
        except Empty:
            return "empty"

table = Table.remote()
table.open()
results = {table.quadruple(value) for value in range(1, 300)}
print("results", *results, table.quadruple(0), table.status().nondeterministic)
table.stop(delete=True)
"""


def test_the_steps_of_a_script_share_their_globals_and_classes(on_ray, tmp_path):
    (tmp_path / "script.py").write_text(SCRIPT)
    done = subprocess.run([sys.executable, tmp_path / "script.py"], capture_output=True, text=True)
    assert "results True empty {}" in done.stdout, done.stdout + done.stderr
