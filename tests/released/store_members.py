"""Writes `files/8daa4824/members.tar.xz` when that release runs it: ``python store_members.py FOLDER``."""

import enum
import sys
from types import ModuleType

from storing import FIRST_SEED, capture, store_all

import rayrdma


def store(cluster):
    module = sys.modules["statuses"] = ModuleType("statuses")
    module.Status = enum.Enum("Status", "NEW SHIPPED", module="statuses")
    for name, pool in ("alone", None), ("pooled", "orders"):
        rayrdma.Dict(name, pool=pool)["order"] = module.Status.SHIPPED
    cluster.restart()  # the next snapshots hold the members, and no call does
    for name, pool in ("alone", None), ("pooled", "orders"):
        assert len(rayrdma.Dict(name, pool=pool)) == 1
    cluster.advance(5)
    capture(cluster, "members")


if __name__ == "__main__":
    store_all({"members": store}, first_seed=9 * FIRST_SEED)
