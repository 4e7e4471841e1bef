"""Makes the stub of pyverbs a card that is broken in the way that the variable CARD names.

The stub connects only the queue pairs of one process. On one node it therefore passes the probe, in which an actor
tests itself, and then carries nothing between the actors: it fails in mid-run even without a further defect.
"""

import os
import sys

from tests.transports.verbs import stub

CARD = os.environ["CARD"]
PROBE_FILE = "route_probe.py"


def is_probing():
    frame = sys._getframe()
    while frame is not None and not frame.f_code.co_filename.endswith(PROBE_FILE):
        frame = frame.f_back
    return frame is not None


def port_that_is_down(context, number, query=stub.Context.query_port):
    port = query(context, number)
    port.state = 1
    return port


def post_until_removed(pair, request, post=stub.QP.post_send):
    if not is_probing():
        raise stub.PyverbsError("Failed to post send. Errno: 5, Input/output error")
    post(pair, request)


if CARD == "down":
    stub.Context.query_port = port_that_is_down
elif CARD == "another subnet":
    stub.QP._ask = lambda pair, request: stub.IBV_WC_RETRY_EXC_ERR
elif CARD == "cannot lock":
    stub.card.lockable_bytes = 64 << 10
elif CARD == "removed":
    stub.QP.post_send = post_until_removed
