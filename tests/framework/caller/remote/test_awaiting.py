"""How the results of direct calls reach the event loops that await them."""

import asyncio
import gc
import weakref
from contextlib import closing
from unittest.mock import Mock, patch

from rayrdma.framework.caller.remote.call import DirectCall
from rayrdma.framework.caller.remote.object_ref import DirectObjectRef
from rayrdma.framework.core.serde.values import dump


def finished_later(loop, count):
    """Return the futures of calls that finish while their loop is not running."""
    calls = [DirectCall(None, "method") for _ in range(count)]
    with patch.object(asyncio, "get_event_loop", lambda: loop):
        futures = [DirectObjectRef(call).as_future() for call in calls]
    for number, call in enumerate(calls):
        call.finish(dump(number, "the result"))
    return futures


def test_a_burst_of_results_wakes_the_loop_once():
    with closing(asyncio.new_event_loop()) as loop:
        loop.call_soon_threadsafe = Mock(wraps=loop.call_soon_threadsafe)
        assert loop.run_until_complete(asyncio.gather(*finished_later(loop, 50))) == [*range(50)]
        assert loop.call_soon_threadsafe.call_count == 1


def test_a_callback_that_was_lost_to_ctrl_c_does_not_block_later_results():
    with closing(asyncio.new_event_loop()) as loop:
        with patch.object(loop, "call_soon_threadsafe") as lost:
            finished_later(loop, 1)
        assert loop.run_until_complete(asyncio.wait_for(*finished_later(loop, 1), 30)) == 0
        assert lost.called


def test_results_do_not_keep_an_abandoned_loop_alive():
    class Loop(asyncio.BaseEventLoop):
        _write_to_self = __del__ = lambda self: None

    finished_later(loop := Loop(), 2)
    loop = weakref.ref(loop)
    gc.collect()
    assert loop() is None
