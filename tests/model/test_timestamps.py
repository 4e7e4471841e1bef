"""Bytes that a Byzantine process can write are malformed at worst, and raise nothing else."""

import struct

from rayrdma import Region, everyone


def test_a_timestamp_that_rounds_to_the_year_10000_reads_as_unwritten():
    timestamp = b"\xc7\x0c\xff" + struct.pack(">Iq", 999_999_999, 253_402_300_799)
    assert Region("values", 1, everyone(1)).value_of(timestamp) is None
