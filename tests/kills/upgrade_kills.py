"""Replicas killed while their object grows and is upgraded again and again, and others call it."""

from __future__ import annotations

import os
import random
import signal
import threading
import time

import ray

import rayrdma
from rayrdma.framework.code.bundle import bundle_class
from rayrdma.framework.core.consensus.interface import UPGRADE
from rayrdma.model.regions import ENCODE
from tests.framework.tally_versions import Counts, Pairs
from tests.kills.object_kills import OVER, call, call_remotely, settled
from tests.leftovers import wait_for

UPGRADES = 10
"""Of one object, each with a kill."""
SOON = 0.01
"""Seconds before or after the beginning of an upgrade in which a replica is killed."""
READS = {"add": False, "count": True, "grow": False, "upgraded": True}


def grow(tally: rayrdma.Handle) -> list[int]:
    """Make the object larger until it is over, by some of what fits a slot, and some of what takes several."""
    sizes: list[int] = []
    while not tally.count(OVER):
        sizes.append(100_000 if len(sizes) % 20 == 0 else 2_000)
        assert tally.grow(bytes(sizes[-1])) == len(sizes), "a part was lost, or added twice"
        time.sleep(SOON)
    return sizes


class UpgradeKills:
    """One object after the other."""

    leaders = UPGRADES
    transports = ("shm",)

    def __init__(self) -> None:
        self.killed = self.answers = 0

    def run(self, transport: str, number: int, rng: random.Random) -> None:
        tally = rayrdma.replicated()(Counts).remote()
        callers = [
            ray.remote(num_cpus=0)(call).remote(tally, "task"),
            ray.remote(num_cpus=0)(call_remotely).remote(tally, "remote task"),
            ray.remote(num_cpus=0)(grow).remote(tally),
        ]
        try:
            wait_for(lambda: tally.count("task") and tally.count("remote task"), "calls of all")
            tally.upgrade(Pairs)
            codes = [ENCODE(bundle_class(kind, READS)) for kind in (Counts, Pairs)]
            for upgrade in range(UPGRADES):
                replicas = wait_for(lambda: settled(tally), "all replicas, and one of them to lead")
                leads = rng.random() < 0.7
                victim = rng.choice([replica.pid for replica in replicas if replica.leads == leads])
                killer = threading.Timer(SOON * rng.random(), os.kill, (victim, signal.SIGKILL))
                killer.start()
                time.sleep(SOON * rng.random())
                tally._router.call(UPGRADE, (codes[upgrade % 2],), {}, None, False)  # what `upgrade` ends with
                assert tally.upgraded() == upgrade + 2, "an upgrade was lost, or carried out twice"
                killer.join()
            replicas = wait_for(lambda: settled(tally), "all replicas")
            assert not any(replica.trouble for replica in replicas), replicas
        finally:
            tally.add(OVER)
            ray.wait(callers, num_returns=len(callers))
            tally.stop()  # also after a failure, or all later tests would find it
        self.answers += sum(map(len, ray.get(callers)))
        self.killed += UPGRADES

    def summary(self) -> str:
        return f"{self.answers} waits, all calls and upgrades once and in order"
