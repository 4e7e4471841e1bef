"""Many connections share one carrier."""

from itertools import count
from types import SimpleNamespace

import pytest

from rayrdma.transports.multiplex import BATCH_BYTES, BatchService, SharedEnd, SharedLink

CRASHED = 7


@pytest.mark.parametrize(("request_bytes", "reply_bytes"), [(1, 1), (5000, 1), (1, 5000)])
def test_each_request_executes_once_in_bounded_batches_and_a_crashed_memory_holds_up_nobody(request_bytes, reply_bytes):
    executed, replies, woken = [], [], []

    def apply(process, frame):
        executed.append(process)
        return None if process == CRASHED else bytes([process]) * reply_bytes

    def submit(frame):
        reply = service.apply(0, frame)
        assert max(len(frame), len(reply)) < BATCH_BYTES + 5100
        replies.extend([reply, reply])  # a reconnection can repeat a reply

    service = BatchService(lambda memory, process: SimpleNamespace(apply=apply))
    carrier = SimpleNamespace(transport="tcp", number=count(1).__next__, submit=submit, take=lambda: replies.pop(0))
    link = SharedLink(carrier, woken.append, descriptor=-1)
    ends = [SharedEnd(link, process, process) for process in range(20)]
    for end in ends:
        end.submit(bytes(request_bytes))
    while link.queued:
        link.send_batch()
        link.collect()
    assert executed == [*range(20)]
    assert woken == [process for process in range(20) if process != CRASHED]
    assert [end.take() for end in ends] == [None if id == CRASHED else bytes([id]) * reply_bytes for id in range(20)]
