"""A program that fills an actor and then Ray's object store, in the small /dev/shm that test_node_memory.py mounts."""

import os
import shutil
import sys

import pytest
import ray

import rayrdma
from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.system.ray_support.cluster import OBJECT_STORE_BYTES, ray_session
from rayrdma.transports.shared_space import space_in

MB = 1 << 20


class Shelf:
    def __init__(self):
        self.values = []

    def add(self, values):
        self.values += values

    def drop(self, count):
        del self.values[:count]
        return len(self.values)


def fill(shelf, value_bytes, count):
    """Add values until many calls have been refused, and return how many were accepted."""
    accepted, refusals = 0, []
    while len(refusals) < 60:
        try:
            shelf.add([os.urandom(value_bytes) for _ in range(count)])
            accepted += count
        except (StateTooLarge, rayrdma.EnvironmentProblem) as error:
            refusals.append(str(error))
    assert not any("\n" in refusal for refusal in refusals)
    return accepted


def main(value_bytes, count):
    assert round(space_in("/dev/shm").capacity / MB) == 64
    shelf = rayrdma.replicated(Shelf).remote()
    with pytest.raises(rayrdma.EnvironmentProblem, match=r"not executed: /dev/shm is full .*--object-store-memory"):
        shelf.add([os.urandom(70 * MB)])
    accepted = fill(shelf, value_bytes, count)
    assert accepted * value_bytes > 5 * MB
    # This process dies of SIGBUS if the actor has taken pages of the store.
    references = [ray.put(bytes(MB)) for _ in range(OBJECT_STORE_BYTES // MB + 5)]
    assert ray.get(references[0]) == bytes(MB)
    assert shelf.drop(1) == accepted - 1
    for _ in range(300):  # more than a ring, so there must be room for a snapshot
        assert shelf.drop(accepted) == 0
    shelf.add([os.urandom(MB)])
    shelf.stop()


if __name__ == "__main__":
    assert shutil.disk_usage("/dev/shm").total <= 256 * MB, "/dev/shm must be a small one of its own"
    with ray_session():
        main(*map(int, sys.argv[1:]))
