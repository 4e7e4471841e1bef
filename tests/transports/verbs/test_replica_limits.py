"""A replicated actor whose device goes down, or whose locked memory runs out."""

import ctypes
import resource
import subprocess

import pytest

from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.transports.verbs import here
from tests.leftovers import wait_for
from tests.transports.verbs.nodes import SECONDS, SPEC, Node, check_linearizable

pytestmark = pytest.mark.verbs

CAPABILITY_VERSION = 0x20080522


@pytest.fixture
def limited_locked_memory():
    """Let the kernel enforce the lowest limit that actors accept, although the tests run as root."""
    libc, header, sets = ctypes.CDLL(None), (ctypes.c_uint32 * 2)(CAPABILITY_VERSION), (ctypes.c_uint32 * 6)()
    libc.capget(header, sets)
    effective, limits = sets[0], resource.getrlimit(resource.RLIMIT_MEMLOCK)
    resource.setrlimit(resource.RLIMIT_MEMLOCK, (here.MIN_LOCKABLE_BYTES,) * 2)
    sets[0] &= ~(1 << here._CAP_IPC_LOCK)
    libc.capset(header, sets)
    assert here.lockable_bytes() == here.MIN_LOCKABLE_BYTES
    yield
    sets[0] = effective
    libc.capset(header, sets)
    resource.setrlimit(resource.RLIMIT_MEMLOCK, limits)


def test_a_state_that_would_outgrow_the_locked_memory_is_refused(limited_locked_memory):
    with Node("127.0.0.1") as node:
        node.host_whole_actor()
        call, sizes = node.caller(), range(100_000, 10_000_000, 100_000)
        with pytest.raises(StateTooLarge, match=r"^[^\n]*ulimit -l[^\n]*$"):
            [call("add", bytes(size)) for size in sizes]
        largest = bytes(sizes[len(node.calls) - 2])
        for _ in range(2 * SPEC.shape.ring * SPEC.shape.entry_bytes // len(largest)):
            call("add", largest)
        node.leader().kill()
        call("add")
        check_linearizable(node.calls)


def test_calls_wait_while_the_device_is_down_and_nothing_is_lost():
    with Node("127.0.0.1") as node:
        node.host_whole_actor()
        node.start_load()
        node.wait_for_progress()
        subprocess.run(["ip", "link", "set", "eth0", "down"], check=True)
        try:
            wait_for(lambda: "rxe0 is down" in str(node.host.call("failures")), "the report", SECONDS)
        finally:
            subprocess.run(["ip", "link", "set", "eth0", "up"], check=True)
        node.wait_for_progress()
        check_linearizable(node.stop_load())
