"""The script that makes the machines, after a run that was killed."""

from __future__ import annotations

import subprocess

import pytest

from tests.leftovers import wait_until_gone
from tests.machines import hosts

pytestmark = [pytest.mark.machines, pytest.mark.usefixtures("able")]

ADDRESS = "import subprocess; subprocess.run(['ip', '-json', 'address', 'show', 'eth0'])"


def processes_of(machine: str) -> list[bytes]:
    return subprocess.check_output(["ip", "netns", "pids", f"{hosts.CLUSTER}-{machine}"]).split()


def test_machines_start_over_the_remains_of_dead_ones_but_not_over_running_ones() -> None:
    with hosts.machines(BARE="1"):
        with pytest.raises(AssertionError, match="is up already"):
            hosts.on_machines("up", "3")
        for machine in "012":
            hosts.on_machines("kill", machine)
        wait_until_gone(lambda: [pid for machine in "012" for pid in processes_of(machine)])
        hosts.on_machines("up", "3", BARE="1", NET="10.78.0")
        [[link]] = hosts.run("-c", ADDRESS)
        assert link["addr_info"][0]["local"] == "10.78.0.1"
