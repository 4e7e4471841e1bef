"""A forked child inherits the objects of its parent's buffers, and may free them at any time."""

import mmap
import multiprocessing

import pytest

from rayrdma.transports.verbs.device import DeviceMemory

pytestmark = pytest.mark.verbs

SIZE = 1 << 20


def test_a_child_that_frees_an_inherited_buffer_keeps_its_own_memory():
    inherited = [DeviceMemory(SIZE), DeviceMemory(mmap.mmap(-1, SIZE))]

    def child():
        own = [mmap.mmap(-1, SIZE) for _ in range(64)]  # these fill any hole that the fork has left
        inherited.clear()
        for each in own:
            each[0] = each[-1] = 1

    process = multiprocessing.get_context("fork").Process(target=child)
    process.start()
    process.join()
    assert process.exitcode == 0
