"""Leaders killed with ``kill -9`` at random points: of single decisions, of the log while clients ask for things, and,
with all else that belongs to them, of replicated objects while others call them, or upgrade them.

``make kills`` kills some over each transport; for a long run choose what, over which transports, and how many::

    python -m tests.kills.main --of log --transports shm --leaders 1000
"""

from __future__ import annotations

import argparse
import faulthandler
import random
import time
from typing import Protocol

from rayrdma.system.ray_support.cluster import ray_session
from tests.kills.decision_kills import DecisionKills
from tests.kills.log_kills import LogKills
from tests.kills.message_kills import MessageKills, PooledMessageKills
from tests.kills.object_kills import ObjectKills
from tests.kills.pool_kills import PoolKills
from tests.kills.storage_kills import StorageKills
from tests.kills.upgrade_kills import UpgradeKills
from tests.ray_home import use_ray_home


class Kills(Protocol):
    """Runs that kill leaders, and what they have shown.

    Attributes:
        transports: that they can be run over.
        leaders: so many are to be killed, if nobody says otherwise.
        killed: so many were.
    """

    transports: tuple[str, ...]
    leaders: int
    killed: int

    def run(self, transport: str, number: int, rng: random.Random) -> None:
        """One more; ``number`` counts them from 0."""

    def summary(self) -> str:
        """What there is to say in the end."""


KINDS: dict[str, type[Kills]] = {
    "decisions": DecisionKills,
    "log": LogKills,
    "messages": MessageKills,
    "objects": ObjectKills,
    "pools": PoolKills,
    "pooled-messages": PooledMessageKills,
    "storage": StorageKills,
    "upgrades": UpgradeKills,
}

ENDLESS = 600
"""Seconds after which a run hangs: then all ends, and tells where."""


def kill_leaders(kind: str, transport: str, leaders: int | None, seed: int) -> None:
    """Runs until that many leaders were killed."""
    began, kills, number = time.monotonic(), KINDS[kind](), 0
    while kills.killed < (leaders or kills.leaders):
        print(f"{kind} over {transport}, run {number} of seed {seed}", flush=True)
        faulthandler.dump_traceback_later(ENDLESS, exit=True)
        kills.run(transport, number, random.Random(f"{seed}/{kind}/{transport}/{number}"))
        number += 1
    faulthandler.cancel_dump_traceback_later()
    took = time.monotonic() - began
    print(f"{kind} over {transport}: {kills.killed} killed in {took:.0f} s; {kills.summary()}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description="Kill leaders at random points.")
    parser.add_argument("--of", default=",".join(KINDS), help="what they lead (default: %(default)s)")
    parser.add_argument("--transports", default="shm,ray-channel", help="(default: %(default)s)")
    parser.add_argument("--leaders", type=int, help="to be killed, of each kind over each transport")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    options = parser.parse_args()
    with ray_session():
        for kind in options.of.split(","):
            for transport in options.transports.split(","):
                if transport in KINDS[kind].transports:
                    kill_leaders(kind, transport, options.leaders, options.seed)


if __name__ == "__main__":
    use_ray_home()
    main()
