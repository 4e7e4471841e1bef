"""Writes `files/objects`, what this version stores: ``python -m tests.released.store FOLDER``."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path

import cloudpickle

import rayrdma
from rayrdma.actors.objects.backups import back_up
from rayrdma.actors.objects.class_code import code_of
from rayrdma.actors.objects.limits import NO_LIMIT, shape_for
from rayrdma.actors.objects.local_replica import LocalReplica
from rayrdma.actors.objects.log_client import LogClient, result
from rayrdma.actors.replicated.node.dialing import LocalDialer
from rayrdma.actors.objects.object_spec import ObjectSpec, Storage
from rayrdma.actors.replicated.replica import checkpoints
from rayrdma.actors.objects.stored_object import Settings
from rayrdma.actors.objects.storing import begin_epoch
from rayrdma.replication.entries import Command, Open
from rayrdma.replication.packing import pack
from rayrdma.transports.storage_places import place_of
from tests.leftovers import wait_for
from tests.framework.persistence.test_storing import log_of, lose
from tests.framework.relay import Relay
from tests.released.shop import Shop

SOLD = 40
"""In each of two clusters."""


def store_shop(folder: Path) -> None:
    """Two clusters after each other, with snapshots in between and files that are past."""
    checkpoints.MIN_BYTES_BETWEEN = 500
    shop, methods, settings = Shop(), {"sell": False}, Settings(3, 3, None, NO_LIMIT, {}, {}, False)
    code = code_of(Shop, methods, shop)
    storage = Storage("shop", place_of(folder, "shop"), settings, keep=1e9)
    for _ in range(2):
        spec = ObjectSpec(
            *("tests.released.shop.Shop", methods, cloudpickle.dumps(shop), 3, 3, shape_for(NO_LIMIT), ("here",)),
            code=code, present=code, storage=storage,
        )  # fmt: skip
        spec = begin_epoch(spec, storage)
        with log_of(spec) as log:
            replica = LocalReplica(log, spec, partial(log.membership.claim_id, process=0))
            client = LogClient(LocalDialer(log))
            session = client.ask(Open("a caller")).session
            for number in range(1, SOLD + 1):
                result(client.ask(Command(session, number, number, "sell", pack(("apple", 1)))))
            replica.leave()


def store_relay(folder: Path) -> None:
    """An object that keeps a handle, and has a message that was answered, one that waits, and a timer."""
    relay = rayrdma.replicated(replicas=1, storage_path=folder)(Relay)
    sender = relay.options(name="sender").remote(relay.options(name="receiver").remote())
    sender.tell(0, "note", "before")
    sender.tell("today", "note", "it has waited")
    sender.tell(0, "note", "in thirty years", after=1e9)
    wait_for(lambda: sender.heard(1), "an answer")
    lose("sender", sender.status().leader.pid)
    rayrdma.get_actor("sender", storage_path=folder)  # whose first snapshot has all that


def store_pool(folder: Path) -> None:
    """A pool with a snapshot and calls after it: objects with a handle of a neighbour, a timer, and a ttl."""
    relay = rayrdma.replicated(shares="kept", storage_path=folder)(Relay)
    count = rayrdma.Counter("pooled count", shares="kept", storage_path=folder, ttl=1e9)
    member = relay.options(name="pooled").remote(count)
    member.tell(0, "add", 2)
    member.tell(0, "add", 1, after=1e9)
    wait_for(lambda: member.heard(1), "an answer")
    lose((status := member.status()).pool, status.leader.pid)
    count = rayrdma.Counter("pooled count", shares="kept", storage_path=folder)
    rayrdma.together((count.add, 1), (rayrdma.get_actor("pooled", storage_path=folder).note, "step"))


def store(folder: Path) -> None:
    """An object of one's own, a ready-made one, a backup of another one, one with messages, and a pool."""
    store_shop(folder)
    rayrdma.init(storage_path=folder)
    jobs, settings = rayrdma.Queue(name="jobs", shares=None), rayrdma.Dict("settings", shares=None)
    jobs.put(("first", b"job"))
    settings.update(rate=0.1, names=["a", "b"])
    back_up(str(folder), "settings", folder / "settings.backup")
    settings.stop()
    store_relay(folder)
    store_pool(folder)


if __name__ == "__main__":
    store(Path(sys.argv[1]))
