"""The blobs of 1556f0b7 have ids of another hash. Unlike `test_bakery.py`, these tests look behind the interface."""

import zlib

import pytest

import rayrdma
from rayrdma.framework.core.consensus import leader
from rayrdma.framework.core.state_machine import outcomes
from rayrdma.framework.replica.blob_carrier import BlobCarrier
from rayrdma.transports.blobs.blob import OLD_ID_DIGITS

from .test_depot import MB, pattern


def test_each_replayed_result_matches_its_stored_checksum(unpack, monkeypatch):
    """A restore alone does not show that, because a later digest of the state excuses a different result."""

    def compare(method, stored, result):
        verdicts.append(has_stored_value(method, stored, result))
        return verdicts[-1]

    verdicts, has_stored_value = [], outcomes._has_stored_value
    monkeypatch.setattr(outcomes, "_has_stored_value", compare)
    unpack("1556f0b7/blob-ids", "storage")
    for name in "asker", "left":
        rayrdma.get_actor(name)
    assert {*verdicts} == {True}


@pytest.mark.slow
@pytest.mark.python311  # another Python pickles each member again, which gives its blobs new ids
@pytest.mark.simulated_cluster(nodes=3)
def test_an_old_blob_passes_through_the_snapshots_of_a_running_log(unpack, simulated_cluster, monkeypatch):
    async def record_fetch(carrier, memory, data):
        result = await fetch(carrier, memory, data)
        fetched.update(getattr(result, "blobs", {}))
        return result

    fetched, fetch = {}, BlobCarrier.fetch
    monkeypatch.setattr(BlobCarrier, "fetch", record_fetch)
    monkeypatch.setattr(leader, "MAX_RING_BLOB_BYTES", 0)
    unpack("1556f0b7/blob-ids", "storage")
    idle, busy = rayrdma.get_actor("idle"), rayrdma.Dict("busy", pool="silos")
    for _ in range(140):  # more than the ring holds
        busy["value"] = pattern(MB, 251)
    assert rayrdma.get_actor("busy").status().pool == idle.status().pool
    for _ in range(3):
        simulated_cluster.kill_leader(idle)
        simulated_cluster.advance(10)
    assert OLD_ID_DIGITS in map(len, fetched)
    assert not idle.status().failures
    assert idle.checksums() == [zlib.crc32(pattern(MB // 3, 251))]
