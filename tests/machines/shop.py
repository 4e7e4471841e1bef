"""``examples/shop`` takes orders on three machines through upgrades, kills of its leader and restarts of the cluster.

It verifies that under kills, a lost node and a restore, the HTTP service sees a request twice only if it was in flight,
and then with the same key. A request is in flight until its result is logged.

It needs an otherwise idle host, so no suite runs it. The second command is the shortest run with each type of failure::

    python -m tests.machines.shop --upgrades 10 --kills 10 --restarts 1
    python -m tests.machines.shop --upgrades 1 --kills 3 --restarts 1
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.examples.shop.payments import payment_service
from tests.examples.shop.releases import EXAMPLE, JOB_OPTIONS, PAYMENTS_PORT, Release, read_lines
from tests.leftovers import wait_for
from tests.machines.hosts import CLUSTER, ENVIRONMENT, MACHINES, NOTICING, machines, on_machines
from tests.machines.shop_checks import PAYMENT_S, Loss, Record
from tests.ray_home import use_ray_home

TIMEOUT_S = 300
ORPHAN_S = 0.5
"""How long the steps and tasks of a killed process may take to stop."""
CUSTOMER = str(Path(__file__).with_name("shop_customer.py"))
DEPLOY_AND_STAY = "import threading; from shop.__main__ import deploy; deploy(2); threading.Event().wait()"
"""Ray stops the idle workers of a finished job, so that most tasks would have to start a worker."""
EDITS = ("workflow", "previous version", "price", "periodic task", "workflow")
"""What successive upgrades ship. Each also changes the price, so that a quote identifies the release."""


class Program:
    """A command that runs on machine 0, and writes its output to a log."""

    def __init__(self, log: Path, cwd: Path, *command: str) -> None:
        self.log = log
        with log.open("w") as output:
            self.process = subprocess.Popen(
                [MACHINES, "exec", "0", *command], cwd=cwd, env=ENVIRONMENT, stdout=output, stderr=output
            )

    def has_succeeded(self) -> bool:
        """Return whether it has ended, and raise if it has failed."""
        assert not self.process.poll(), self.log.read_text()
        return self.process.returncode == 0

    def end(self) -> None:
        self.process.kill()
        self.process.wait()


class Operator:
    """Deploys, upgrades, kills and restarts the shop.

    Attributes:
        releases: those that have run, in order.
        versions: the version that the status has shown for each release.
        events: the name, start and end of everything that was done to the running shop.
    """

    def __init__(self, folder: Path, cleanup: contextlib.ExitStack) -> None:
        self.folder = folder
        self.releases = [Release()]
        self.versions: dict[Release, str] = {}
        self.losses: list[Loss] = []
        self.events: list[tuple[str, float, float]] = []
        self._source = Release().write(folder)
        self._cleanup = cleanup
        self._numbers = itertools.count()
        self._customer: Program | None = None

    def deploy(self) -> None:
        """Create or restore the shop from a job that stays, and start a customer."""
        job = self._submit("-uc", DEPLOY_AND_STAY)
        self._wait(lambda: job.has_succeeded() or "the shop runs version" in job.log.read_text(), "the deployment")
        self._start_customer()

    def upgrade(self, edit: str, kill: str = "") -> None:
        """Ship the next release. ``kill`` is "during" or "after" to kill the leader at that point of its dry run."""
        with self._event("upgrade with a kill" if kill else "upgrade", edit):
            leader = self._healthy_status()["healthy_leader"]
            release = self._next_release(edit)
            release.write(self.folder)
            job = self._submit("-m", "shop", *release.upgrade_command(self.releases[-1]))
            self.releases.append(release)
            if kill:
                self._wait(lambda: job.has_succeeded() or _is_in_dry_run(**leader), "the dry run")
                if kill == "after":
                    self._wait(lambda: not _is_in_dry_run(**leader), "the end of the dry run")
                assert not job.has_succeeded(), "the upgrade was over before the kill"
                self._kill_process(**leader)
            self._wait(job.has_succeeded, "the upgrade")

    def kill(self) -> None:
        """Kill the leader's process while a payment is in flight."""
        leader = self._healthy_status()["healthy_leader"]
        with self._event("kill", f"machine {leader['machine']}"):
            self._wait_for_request("payment")
            self._kill_process(**leader)

    def lose_node(self) -> None:
        """Kill the leader's whole machine while a payment is in flight. Replace it once the others take payments."""
        # The loss of Ray's head would end the cluster, so an extra kill moves the leader away from it.
        while (machine := self._healthy_status()["healthy_leader"]["machine"]) == 0:
            self.kill()
        with self._event("node loss", f"machine {machine}"):
            self._wait_for_request("payment")
            with self._loss("node loss"):
                on_machines("kill", str(machine))
            self._wait_for_request("payment")
            on_machines("join", str(machine), **NOTICING)

    def restart(self) -> None:
        """Kill all machines, and with them the customer. Restore the shop in a new cluster."""
        with self._event("restart", "all machines"):
            leader = self._healthy_status()["healthy_leader"]
            self._wait_for_request("payment")
            self._customer = None
            with self._loss("restart"):
                # The leader dies last, so that no successor repeats its tasks before the next cluster does.
                for machine in sorted(range(3), key=lambda machine: machine == leader["machine"]):
                    on_machines("kill", str(machine))
            for machine in "012":
                on_machines("join", machine, **NOTICING)
            self.deploy()

    def close(self) -> None:
        """Have the customer finish all orders, and check that only the periodic task remains."""
        (self.folder / "closed").touch()
        self._wait(self._customer.has_succeeded, "all orders to finish")
        status = self._last_status()
        assert status["background"] == {"_remind": 1}, status
        assert not status["older_code"], status

    def _next_release(self, edit: str) -> Release:
        if edit == "previous version":
            return self.releases[-2]
        number = len(self.releases)
        release = replace(self.releases[-1], shipping_cents=Release.shipping_cents + number)
        if edit == "workflow":
            return replace(release, receipt=f"Receipt {number}")
        if edit == "periodic task":
            return replace(release, reminder=f"Reminder {number}")
        return release

    @contextlib.contextmanager
    def _event(self, name: str, detail: str) -> Iterator[None]:
        print(f"{time.strftime('%X')} {name}: {detail}", flush=True)
        began = time.time()
        yield
        self._check_in_service()
        self.events.append((name, began, time.time()))

    @contextlib.contextmanager
    def _loss(self, cause: str) -> Iterator[None]:
        began = time.time()
        yield
        self.losses.append(Loss(began, time.time() + ORPHAN_S, cause))

    def _kill_process(self, machine: int, pid: int) -> None:
        with self._loss("kill"):
            on_machines("exec", str(machine), "kill", "-9", str(pid))

    def _check_in_service(self) -> None:
        """Wait until the latest release is healthy, ships orders and sends reminders."""
        release = self.releases[-1]
        version = self._healthy_status()["version"]
        assert self.versions.setdefault(release, version) == version, "a release has two versions"
        assert len(set(self.versions.values())) == len(self.versions), "two releases have one version"
        self._wait_for_request("carrier")
        self._wait_for_request("mail", release.reminder)

    def _wait_for_request(self, provider: str, text: str = "") -> None:
        """Wait until the shop sends a new request that contains a text."""
        directory = self.folder / "providers" / provider
        known = set(directory.glob("*"))
        self._wait(
            lambda: any(text in new.read_text() for new in set(directory.glob("*")) - known), f"a {provider} request"
        )

    def _healthy_status(self) -> dict[str, Any]:
        since = time.time()

        def fresh_status() -> Any:
            status = self._last_status()
            return status and status["began"] > since and status["healthy_leader"] and status

        return self._wait(fresh_status, "the shop to be healthy")

    def _last_status(self) -> dict[str, Any] | None:
        statuses = read_lines(self.folder / "status")
        assert not any(status["problems"] for status in statuses), statuses[-1]
        return statuses[-1] if statuses else None

    def _start_customer(self) -> None:
        # Without -P, this module would hide the example's package of the same name.
        python = ["env", f"PYTHONPATH={EXAMPLE}", sys.executable, "-P"]
        self._customer = self._start(self.folder, *python, CUSTOMER, str(self.folder), f"order-{len(self.losses)}")
        self._check_in_service()

    def _submit(self, *arguments: str) -> Program:
        return self._start(self._source, "ray", "job", "submit", *JOB_OPTIONS, "--", "python", *arguments)

    def _start(self, cwd: Path, *command: str) -> Program:
        program = Program(self.folder / f"program-{next(self._numbers)}.log", cwd, *command)
        self._cleanup.callback(program.end)
        return program

    def _wait(self, condition: Callable[[], Any], what: str) -> Any:
        """Wait for a condition, but fail at once if the customer does."""

        def check() -> Any:
            if self._customer:
                self._customer.has_succeeded()
            return condition()

        return wait_for(check, what, TIMEOUT_S)


def _is_in_dry_run(machine: int, pid: int) -> bool:
    """Read the machine's /proc from outside, because running a command there is too costly for polling."""
    init = Path("/run/machines", CLUSTER, str(machine)).read_text().strip()
    for process in Path("/proc", init, "root/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # the process has just exited
            is_child = f"PPid:\t{pid}\n" in (process / "status").read_text()
            if is_child and b"subprocess_call" in (process / "cmdline").read_bytes():
                return True
    return False


@contextlib.contextmanager
def payment_services(folder: Path) -> Iterator[None]:
    """Serve payments on each machine's loopback address, with one shared record.

    The servers share only the network of their machines, so they survive every kill.
    """
    with contextlib.ExitStack() as services:
        for machine in range(3):
            in_network = ("ip", "netns", "exec", f"{CLUSTER}-{machine}")
            services.enter_context(payment_service(folder, PAYMENTS_PORT, PAYMENT_S, in_network))
        yield


def run_shop(folder: Path, upgrades: int, kills: int, restarts: int, busy_host: bool) -> None:
    """Run rounds of one upgrade and one kill, with the restarts spread among them. Print the figures, and check.

    Args:
        busy_host: whether a leader that was deposed without a kill also counts as lost, so that its tasks may repeat.
    """
    rounds = max(upgrades, kills, 1)
    restart_rounds = [rounds * (number + 1) // (restarts + 1) for number in range(restarts)]
    with contextlib.ExitStack() as cleanup, machines(**NOTICING), payment_services(folder):
        operator = Operator(folder, cleanup)
        operator.deploy()
        for number in range(rounds):
            for _ in range(restart_rounds.count(number)):
                operator.restart()
            edit = EDITS[number % len(EDITS)]
            if number % 3 == 0 and number < min(upgrades, kills):
                operator.upgrade(edit, kill="after" if number % 2 else "during")
                continue
            if number < upgrades:
                operator.upgrade(edit)
            if number < kills and number % 3 == 2:
                operator.lose_node()
            elif number < kills:
                operator.kill()
        operator.close()
    record = Record(folder)
    depositions = record.depositions(operator.losses)
    print(describe(record, operator.events))
    print(describe_payments(record, sorted(operator.losses + depositions)))
    print(f"{len(depositions)} leaders were deposed without a kill")
    record.check_orders()
    record.check_versions(operator.releases)
    record.check_keys()
    record.check_interruptions(operator.losses)
    record.check_repeats(sorted(operator.losses + depositions) if busy_host else operator.losses)


def describe_payments(record: Record, losses: list[Loss]) -> str:
    """Return what the payment service has seen, in total and at each loss."""
    keys = [run["key"] for runs in record.payments.values() for run in runs]
    lines = [f"the payment service saw {len(keys)} requests with {len(set(keys))} keys"]
    for loss in losses:
        at = time.strftime("%X", time.localtime(loss.began))
        in_flight, repeated = record.payments_in_flight(loss), record.payments_repeated(loss)
        lines.append(f"{at} {loss.cause}: at least {len(in_flight)} payments in flight, {len(repeated)} sent again")
    return "\n".join(lines)


def describe(record: Record, events: list[tuple[str, float, float]]) -> str:
    """Return the counts of a run, and how long the customer's calls took."""
    tasks = [runs for (provider, _), runs in record.runs.items() if provider != "payment"]
    repeats = sum(len(runs) - 1 for runs in tasks)
    lines = [f"{len(record.orders)} orders were placed; {len(tasks)} tasks ran, with {repeats} repeats"]
    groups = {"all": record.calls, "writes": [call for call in record.calls if call["method"] in ("place", "decide")]}
    names = [name for name, _, _ in events]
    for name, began, ended in events:
        during = (call for call in record.calls if began < call["ended"] <= ended)
        groups.setdefault(f"{name} ({names.count(name)})", []).extend(during)
    for name, calls in groups.items():
        ms = [1000 * (call["ended"] - call["began"]) for call in calls]
        figures = f"mean {statistics.mean(ms):.1f} ms, median {statistics.median(ms):.1f} ms, longest {max(ms):.0f} ms"
        lines.append(f"{name}: {len(ms)} calls, {figures}")
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description="Upgrade, kill and restart the shop while it takes orders.")
    parser.add_argument("--upgrades", type=int, default=10)
    parser.add_argument("--kills", type=int, default=10, help="every third one kills the leader's whole node")
    parser.add_argument("--restarts", type=int, default=1)
    parser.add_argument("--busy-host", action="store_true", help="allow repeats after a stalled leader was deposed")
    options = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="shop-"))
    print(f"a failed run leaves its logs and records in {folder}", flush=True)
    run_shop(folder, options.upgrades, options.kills, options.restarts, options.busy_host)
    print("every order was shipped, and only payments and tasks in flight were repeated, each with the same key")
    shutil.rmtree(folder)


if __name__ == "__main__":
    use_ray_home()
    main()
