"""The test bed itself: a device with an address that is routed, in a machine that moves whole words."""

from __future__ import annotations

import os
import sysconfig
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rayrdma.transports.verbs.device import Device
from rayrdma.transports.verbs.pyverbs_link import DEBIAN, link

pytestmark = pytest.mark.verbs


def test_the_link_to_pyverbs_is_what_make_verbs_makes() -> None:
    place = Path(sysconfig.get_path("purelib"), "pyverbs")
    there = place.readlink()
    assert link(place.parent, DEBIAN).readlink() == there


def test_no_cpu_sees_half_of_a_word_that_the_device_writes() -> None:
    """A device on a bus shows none; a kernel that copies byte by byte does, to another CPU."""
    processor = Path("/proc/cpuinfo").read_text().split()
    assert os.cpu_count() == 1 or not {"erms", "fsrm"} & set(processor)


LOCAL, MAPPED = "fe80:0000:0000:0000:5054:00ff:fe12:3456", "0000:0000:0000:0000:0000:ffff:0a00:0301"
NONE = "0000:0000:0000:0000:0000:0000:0000:0000"
GLOBAL = "2001:0db8:0000:0000:0000:0000:0000:0001"
OLD, NEW = "IB/RoCE v1", "RoCE v2"


@pytest.mark.parametrize(
    ("gids", "taken"),
    [
        ([(LOCAL, OLD), (LOCAL, NEW), (MAPPED, OLD), (MAPPED, NEW), (NONE, "")], 3),
        ([(LOCAL, OLD), (LOCAL, NEW), (NONE, "")], 1),
        ([(LOCAL, OLD), (LOCAL, NEW), (GLOBAL, OLD), (GLOBAL, NEW)], 3),
        ([(LOCAL, NEW), (GLOBAL, NEW), (MAPPED, NEW)], 2),
        ([(LOCAL, OLD), (MAPPED, OLD)], 1),
        ([(NONE, ""), (LOCAL, "")], 1),
    ],
)
def test_of_the_gids_of_a_card_one_is_taken_that_is_routed(gids: list[tuple[str, str]], taken: int) -> None:
    class Card(Device):
        def __init__(self) -> None:
            self.port, self._context, self._is_ethernet = 1, self, True

        def query_gid(self, port: int, index: int) -> Any:
            return SimpleNamespace(gid=gids[index][0])

        def _gid_type(self, index: int) -> str:
            return gids[index][1]

    assert Card()._find_gid(len(gids), None) == taken


def test_the_kernel_tells_what_a_gid_is() -> None:
    device = Device()
    try:
        assert device.gid.startswith("0000:0000:0000:0000:0000:ffff:")
        assert device._gid_type(device._gid_index) == NEW
    finally:
        device.close()
