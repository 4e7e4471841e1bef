"""A session skips and reuses no sequence number, wherever Ctrl-C interrupts it."""

import contextlib
import sys
from itertools import count

from rayrdma.framework.core.client.session import Session, noop_for
from rayrdma.framework.core.consensus.sessions import RequestRefused, UnknownSession


def opened():
    session = Session()
    session.open(7)
    return session


def test_results_are_acknowledged_only_below_the_oldest_unsettled_command():
    session = opened()
    first, second = session.next_command("add", b""), session.next_command("add", b"")
    session.on_response(second, b"", False)
    session.on_response(first, RequestRefused("full"), False)
    assert session.next_command("add", b"").done_below == 1
    session.on_response(noop_for(first), b"", False)
    assert session.next_command("add", b"").done_below == 3


def test_a_call_in_an_expired_session_is_made_again_only_if_it_was_sent_once():
    session = opened()
    first, second = session.next_command("add", b""), session.next_command("add", b"")
    assert not session.on_response(first, UnknownSession(), repeated=True)
    assert not session.id
    session.open(8)
    assert session.on_response(second, UnknownSession(), repeated=False)
    assert session.id == 8


def test_an_interrupt_at_any_bytecode_leaves_the_numbers_consecutive():
    def call(session, consumed):
        for command in [*session.unsettled.values()]:
            consumed.setdefault(command.number, "no-op")
            session.on_response(command, b"", False)
        command = session.next_command("add", b"")
        assert command.number == len(consumed) + 1
        consumed[command.number] = "add"
        session.on_response(command, b"", False)

    for position in count():
        session, consumed, steps, previous = opened(), {}, count(), sys.gettrace()

        def trace(frame, event, _, position=position, steps=steps):
            frame.f_trace_opcodes = True
            if event == "opcode" and next(steps) == position:
                raise KeyboardInterrupt
            return trace

        sys._getframe().f_trace_opcodes = True  # Python 3.12 sends opcode events only if this precedes `settrace`
        with contextlib.suppress(KeyboardInterrupt):
            try:
                sys.settrace(trace)
                call(session, consumed)
            finally:
                sys.settrace(previous)
        call(session, consumed)
        if next(steps) <= position:
            break
    assert position > 50
