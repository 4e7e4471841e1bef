"""Watches rules V2 to V4 while a seed runs.

Callers notice a missing blob only if the nodes that still have it are lost soon afterwards, and then only as a hang.
"""

from collections import defaultdict

from rayrdma.framework.core.consensus.entries import LOG
from rayrdma.framework.node.blob_service import Pin
from rayrdma.transports.blobs.bundle import blobs_of, lacks_blobs
from tests.simulation import patching


class BlobRules:
    """Collects the violations of a run, each as a signature and its details."""

    def __init__(self, world):
        self.violations = []
        self._pinned = defaultdict(set)  # the blobs that nodes have ever pinned, by memory, region and number
        self._after(world, "blob_service.BlobService._execute", self._record_pins)
        self._after(world, "leader.Leader.write_missing", self._check_entry)
        self._after(world, "snapshots._join", self._check_snapshot)
        self._after(world, "blob_carrier.BlobCarrier.release", self._check_release)

    def _after(self, world, name, check):
        function = patching.current(name)

        def call_and_check(*args):
            result = function(*args)
            check(result, *args)
            return result

        patching.replace(world, name, call_and_check)

    def _record_pins(self, reply, service, memory, request):
        if isinstance(request, Pin):
            self._pinned[memory, request.region, request.number] |= request.blobs.keys() - {*reply.missing}

    def _check_entry(self, write, leader, progress, first):
        for slot in range(first, progress.slot + 1):
            if blobs_of([leader._log[slot]]).keys() - self._pinned[progress.memory, LOG, slot]:
                self.violations.append(("V2: an entry was written before its blobs", progress.memory, slot))

    def _check_snapshot(self, data, chunks):
        if lacks_blobs(data):
            self.violations.append(("V3: a snapshot was used without its blobs",))

    def _check_release(self, _, carrier, memory, region, below):
        replica = getattr(carrier.process.protocol, "replica", None)
        if replica is not None and region.startswith("snapshot"):
            snapshots = replica.snapshots
            if snapshots._base < below and snapshots._complete_slots[memory] == snapshots.slot:
                self.violations.append(("V4: the newest snapshot has lost its blobs", memory, below))
