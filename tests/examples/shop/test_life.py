"""The life of the shop as its README tells it, with rayrdma installed from a wheel and every command a Ray job."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import sys
import sysconfig
import venv
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests import commands, heads
from tests.examples.shop.payments import payment_service
from tests.examples.shop.releases import EXAMPLE, JOB_OPTIONS, Release, read_requests
from tests.examples.shop.web_customer import ordering
from tests.leftovers import processes, wait_for, wait_until_gone
from tests.ports import free_port
from tests.ray_home import ray_home
from tests.test_wheel import build, copy_checkout

pytestmark = [pytest.mark.live, pytest.mark.stock, pytest.mark.timeout(2400)]

TIMEOUT_S = 300
ACTORS = "shop", "baskets"


@pytest.fixture
def installation(authenticated: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An activated virtual environment that has the wheel, and cannot import the checkout."""
    checkout = copy_checkout(tmp_path)
    wheel = build("wheel", checkout, tmp_path / "wheel")
    shutil.rmtree(checkout)
    root = tmp_path / "venv"
    python = root / "bin/python"
    venv.create(root, symlinks=True)
    commands.succeed(
        sys.executable, "-m", "pip", "--python", python, "install", "--no-deps", "--no-index", wheel, cwd=root
    )
    # This shares the dependencies. Python ignores the .pth files among them, and with those the editable install.
    (packages,) = root.glob("lib/*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    ray = root / "bin/ray"
    ray.write_text(f"#!{python}\nfrom ray.scripts.scripts import main\nmain()\n")
    ray.chmod(0o755)
    monkeypatch.setattr(heads, "RAY", str(ray))
    monkeypatch.setenv("PATH", str(python.parent), prepend=os.pathsep)
    monkeypatch.delenv("PYTHONPATH", raising=False)
    monkeypatch.chdir(root)
    monkeypatch.setenv("HOME", ray_home(tmp_path))
    monkeypatch.setenv("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", "0")  # keeps Ray on the loopback address, on Linux too
    return root


@pytest.fixture
def payments_port(tmp_path: Path) -> Iterator[int]:
    """The port of a payment service that outlives the clusters."""
    port = free_port()
    with payment_service(tmp_path, port):
        yield port


class Terminal:
    """Runs commands in the shop's directory, against one cluster."""

    def __init__(self, source: Path, address: str, dashboard_port: int) -> None:
        self.source = source
        self.variables = os.environ | {
            "RAY_ADDRESS": address,
            "RAY_API_SERVER_ADDRESS": f"http://127.0.0.1:{dashboard_port}",
        }

    def run(self, *command: str | Path) -> str:
        return commands.succeed(*command, cwd=self.source, **self.variables)

    def shop(self, *arguments: str) -> str:
        """Run one of the shop's commands as a job, and return its output when it has ended."""
        return self.run("ray", "job", "submit", *JOB_OPTIONS, "--", "python", "-m", "shop", *arguments)

    @contextlib.contextmanager
    def web_front(self) -> Iterator[str]:
        """Run the web server as a job, and yield its URL once both workers have started."""
        port = free_port()
        server = "python", "-m", "uvicorn", "shop.web:app", "--workers", "2", "--port", str(port)
        self.run("ray", "job", "submit", "--no-wait", "--submission-id", "web", *JOB_OPTIONS, "--", *server)

        def started_workers() -> int:
            return self.run("ray", "job", "logs", "web").count("startup complete")

        try:
            wait_for(lambda: heads.is_listening(port) and started_workers() == 2, "the web workers", TIMEOUT_S)
            yield f"http://127.0.0.1:{port}"
            assert started_workers() == 2, "a web worker has restarted"
        finally:
            print(self.run("ray", "job", "logs", "web"))
            self.run("ray", "job", "stop", "web")

    def healthy_leader(self, actor: str = "shop") -> dict[str, Any]:
        """Wait until an actor is healthy, and return the status of its leader."""
        (status,) = json.loads(
            self.run("rayrdma", "status", actor, "--wait", "healthy", "--timeout", str(TIMEOUT_S), "--json")
        )
        (leader,) = (replica for replica in status["replicas"].values() if replica["leads"])
        assert (status["failures"], leader["tasks"]["failures"], leader["nondeterministic"]) == ([], [], {})
        return leader


@contextlib.contextmanager
def cluster(mark: str, folder: Path, source: Path) -> Iterator[Terminal]:
    """Run a Ray cluster that takes jobs. Afterwards, delete its files, which include the jobs' working directories."""
    dashboard, agent = free_port(), free_port()
    with heads.head(folder, f"--dashboard-port={dashboard}", f"--dashboard-agent-listen-port={agent}") as address:
        wait_for(lambda: heads.is_listening(agent), "the agent that runs jobs", TIMEOUT_S)
        yield Terminal(source, address, dashboard)
    wait_until_gone(lambda: processes(mark))
    shutil.rmtree(folder / "ray")


def orders_in(output: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in output.splitlines() if line.startswith('{"id"')]


def check_runs_the_wheel(pid: int, installation: Path) -> None:
    """Check from where a replica has loaded rayrdma's C extensions."""
    mappings = Path(f"/proc/{pid}/maps").read_text().splitlines()
    extensions = [line for line in mappings if "/rayrdma/transports/" in line]
    assert extensions
    assert all(f" {installation}/" in line for line in extensions), extensions


def test_the_shop_is_deployed_fixed_killed_and_resumed(
    private: tuple[str, Path], installation: Path, payments_port: int, tmp_path: Path
):
    def reminders() -> set[str]:
        return {key for provider, key in read_requests(tmp_path) if provider == "mail"}

    source = Release().write(tmp_path, payments_port)
    with cluster(*private, source) as terminal:
        assert terminal.run("python", "-c", "import rayrdma; print(rayrdma.__file__)").startswith(str(installation))
        terminal.shop("deploy", "--remind-every-s", "30")
        terminal.shop("place", "ada-1", "book", "book")
        terminal.shop("place", "bob-1", "desk")
        wait_for(lambda: terminal.healthy_leader()["tasks"]["background"]["_fulfil"] == 1, "a shipment", TIMEOUT_S)
        shown = orders_in(terminal.shop("orders"))
        terminal.shop("place", "eve-1", "desk", "lamp")

        Release(shipping_cents=390).write(tmp_path, payments_port)
        terminal.shop("upgrade")
        assert "\n64390 cents\n" in terminal.shop("quote", "desk")

        killed = terminal.healthy_leader()["pid"]
        check_runs_the_wheel(killed, installation)
        os.kill(killed, signal.SIGKILL)
        assert terminal.healthy_leader()["pid"] != killed
        (order,) = orders_in(terminal.shop("approve", "eve-1"))
        assert (order["stage"], order["charged_cents"]) == ("shipped", 68890)

    earlier = reminders()
    with cluster(*private, source) as terminal:
        assert terminal.run("rayrdma", "resume", tmp_path / "actors", *JOB_OPTIONS) == "'shop' runs\n"
        wait_for(lambda: reminders() - earlier, "a reminder, before any job has run", TIMEOUT_S)
        shown += orders_in(terminal.shop("approve", "bob-1"))
        assert [order["stage"] for order in orders_in(terminal.shop("orders"))] == ["shipped"] * 3
        leader = terminal.healthy_leader()
        check_runs_the_wheel(leader["pid"], installation)
        assert leader["tasks"]["background"] == {"_remind": 1}

    assert shown == orders_in((EXAMPLE / "README.md").read_text())
    requests = read_requests(tmp_path)
    assert {task: [run["body"] for run in runs] for task, runs in requests.items() if task[0] != "mail"} == {
        ("payment", "ada-1"): [{"order": "ada-1", "cents": 2890, "shipping_cents": 490}],
        ("payment", "bob-1"): [{"order": "bob-1", "cents": 64390, "shipping_cents": 390}],
        ("payment", "eve-1"): [{"order": "eve-1", "cents": 68890, "shipping_cents": 390}],
        ("carrier", "ada-1"): [{"grams": 800, "postage_cents": 490}],
        ("carrier", "bob-1"): [{"grams": 28000, "postage_cents": 390}],
        ("carrier", "eve-1"): [{"grams": 29800, "postage_cents": 390}],
    }


def test_the_web_front_takes_orders_through_a_kill_an_upgrade_and_a_stop(
    private: tuple[str, Path], installation: Path, payments_port: int, tmp_path: Path
):
    source = Release().write(tmp_path, payments_port)
    with cluster(*private, source) as terminal:
        terminal.shop("deploy")
        with terminal.web_front() as url, ordering(url) as customer:
            customer.fill_basket("kept")
            customer.wait_for_orders()

            for actor in ACTORS:
                os.kill(terminal.healthy_leader(actor)["pid"], signal.SIGKILL)
                customer.wait_for_orders()

            version = terminal.healthy_leader("baskets")["version"]
            Release(shipping_cents=390).write(tmp_path, payments_port)
            web = source / "shop/web.py"
            web.write_text(web.read_text().replace("TIMEOUT_S = 30", "TIMEOUT_S = 31"))
            terminal.shop("upgrade")
            terminal.shop("upgrade-web")
            assert terminal.healthy_leader("baskets")["version"] != version
            customer.wait_for_orders()

            # Without requests, `resume` restores the actors. With them, a web worker may be first.
            for pause in customer.paused, contextlib.nullcontext:
                with pause():
                    for actor in ACTORS:
                        terminal.run("rayrdma", "stop", actor)
                    resumed = terminal.run("rayrdma", "resume", tmp_path / "actors", *JOB_OPTIONS)
                assert resumed == "'baskets' runs\n'shop' runs\n"
                customer.wait_for_orders()

            customer.is_done.set()
            customer.buying.result()
            customer.place("kept")
            orders = {order_id: customer.wait_for_shipment(order_id) for order_id in customer.acknowledged}

    assert (orders["web-0"]["charged_cents"], orders["kept"]["charged_cents"]) == (2890, 2790)
    payments = {order: runs for (provider, order), runs in read_requests(tmp_path).items() if provider == "payment"}
    assert payments.keys() == orders.keys()
    assert all(len({run["key"] for run in runs}) == 1 for runs in payments.values())
