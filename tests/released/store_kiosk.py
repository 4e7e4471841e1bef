"""Writes `files/RELEASE/kiosk.tar.xz` when 8423f0c3 or 8daa4824 runs it: ``python store_kiosk.py FOLDER``."""

from importlib import import_module

from storing import FIRST_SEED, capture, create, hide_path, store_all, store_snapshots


def store(cluster):
    create(list, "till")
    module = import_module("kiosk")
    hide_path(module)
    kiosk = create(module.Kiosk, "kiosk")
    kiosk.sell("before")
    store_snapshots("kiosk")
    kiosk.sell("after")
    cluster.advance(5)
    capture(cluster, "kiosk")


if __name__ == "__main__":
    store_all({"kiosk": store}, first_seed=3 * FIRST_SEED)
