"""A replicated actor on two guests, whose cable is pulled under load. `tests.guest.test_two_hosts` runs both parts.

The first guest has one memory and the preferred leader. The second has two memories, so it can continue alone.
"""

import sys
import time
from itertools import count
from multiprocessing.connection import Client, Listener

from rayrdma.framework.node.heartbeats import Priority
from tests.transports.verbs.nodes import SPEC, Node, check_linearizable

PORT, KEY = 7_100, b"two nodes"
OUTAGE_S = 8.0


def serve(address):
    """Run the second node, and call its methods as the first one asks."""
    with Node(address) as node, Listener((address, PORT), authkey=KEY) as listener:
        print("listening", flush=True)
        with listener.accept() as first:
            while (request := first.recv()) is not None:
                if request[0] == "wait_for_leader":
                    first.send(bool(node.leader()))
                else:
                    first.send(getattr(node, request[0])(*request[1:]))


def drive(address, other):
    with Node(address) as node, Client((other, PORT), authkey=KEY) as second:
        acts = count(1)

        def ask(*request):
            second.send(request)
            return second.recv()

        def clock_offset():
            """Return the bounds on how far this node's clock is ahead of the second one's."""
            samples = [(node.clock(), ask("clock"), node.clock()) for _ in range(20)]
            return max(before - theirs for before, theirs, _ in samples), min(
                after - theirs for _, theirs, after in samples
            )

        middle = SPEC.processes // 2
        shares = node.share(0, (0,), (0, middle)), ask("share", 1, (1, 2), (middle, SPEC.processes))
        node.create_log(shares)
        ask("create_log", shares)
        node.start_replica(Priority.PREFERRED)
        ask("start_replica")
        node.caller()("add")
        offsets = [clock_offset()]

        leader = node.leader()
        leader.call("freeze")
        ask("wait_for_leader")
        print("each memory's device has rejected", leader.call("write_as_if_leading"), "writes of the deposed leader")

        node.leader()
        node.start_load()
        ask("start_load")
        outages = []
        for side in "first", "second":
            node.wait_for_progress()
            print(f"{next(acts)}: unplug the {side}", flush=True)
            outages.append(node.clock())
            time.sleep(OUTAGE_S if side == "second" else 2 * OUTAGE_S)
            print(f"{next(acts)}: plug the {side}", flush=True)
            node.wait_for_progress()
            ask("wait_for_progress")
        own, theirs = node.stop_load(), ask("stop_load")
        offsets.append(clock_offset())
        earliest, latest = min(low for low, _ in offsets), max(high for _, high in offsets)
        theirs = [call._replace(start=call.start + earliest, end=call.end + latest) for call in theirs]
        check_linearizable([*own, *theirs])
        alone = [call for call in theirs if outages[0] + OUTAGE_S / 2 < call.end < outages[0] + 2 * OUTAGE_S]
        assert alone, "the majority made no progress while the leader was cut off"
        print(f"{len(own) + len(theirs)} calls are linearizable; the clocks agree within {latest - earliest:.3f} s")
        second.send(None)


if __name__ == "__main__":
    (serve if len(sys.argv) == 2 else drive)(*sys.argv[1:])
