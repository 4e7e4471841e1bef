"""A hook gets the events of its own thread, as a profile function would, and leaves other code alone."""

import dis
import os
import re
import sys
import threading
from contextlib import suppress
from types import MethodType

import pytest

from rayrdma.framework.core.state_machine import events
from rayrdma.framework.core.state_machine.events import (
    Hook,
    end_lines,
    event_frame,
    get_hook,
    report_lines,
    report_returns,
    run_with_hook,
)

pytestmark = pytest.mark.versions
PATTERN = re.compile("a")


class Box(list):
    @property
    def size(self):
        return len(self)


def numbers():
    with suppress(KeyError):
        yield abs(1)
    yield abs(2)


def fail():
    raise KeyError


def program():
    box, generator = Box(), numbers()
    box.append(box.size)
    list.extend(*(box, [1]))
    sorted(box, key=lambda each: -each)
    PATTERN.match("a")
    match = PATTERN.match
    match("a")
    MethodType(max, 1)(2)
    next(generator)
    generator.throw(KeyError())
    generator.close()
    with suppress(KeyError):
        fail()
    with suppress(TypeError):
        list.append(1, 2)
    with suppress(TypeError):
        list.append(None, 2)
    return 7


def run_for_long():
    for _ in range(100_000):
        Box().size  # noqa: B018


class Recorder(Hook):
    def __init__(self):
        self.events = []

    def record(self, frame, event, argument):
        is_ours = frame.f_code.co_filename == __file__ and frame.f_code is not profile_of.__code__
        if is_ours and event in ("call", "return", "c_call"):
            detail = argument.__name__ if event == "c_call" else argument if event == "return" else None
            self.events.append((frame.f_code.co_name, event, detail))

    def on_start(self, code):
        if code.co_filename == __file__:
            report_returns(code)
        self.record(event_frame(), "call", None)

    def on_return(self, result):
        self.record(event_frame(), "return", result)

    def on_builtin(self, function):
        if function is os.getloadavg:
            raise KeyError
        self.record(event_frame(), "c_call", function)


def events_of(function):
    run_with_hook(recorder := Recorder(), function, (), {})
    return recorder.events


def profile_of(function):
    recorder = Recorder()
    sys.setprofile(recorder.record)
    try:
        function()
    finally:
        sys.setprofile(None)
    return recorder.events


def test_the_events_are_those_of_a_profile_function():
    expected = profile_of(program)
    assert ("program", "c_call", "match") in expected
    for pause in (int, int, run_for_long):  # the first run instruments the code
        pause()
        seen = events_of(program)
        # Some versions of Python give a profile function no event for ``f(*args)``, or for a bound built-in.
        assert [each for each in seen if each in expected or each[2] not in ("extend", "max")] == expected


def test_a_thread_keeps_its_events_whatever_another_does():
    others = []

    def watch_in_another_thread():
        thread = threading.Thread(target=lambda: others.extend(events_of(program)) or run_for_long())
        thread.start()
        thread.join()
        numbers().__next__()

    seen = events_of(watch_in_another_thread)
    assert ("numbers", "c_call", "abs") in seen
    assert "program" in {name for name, *_ in others} - {name for name, *_ in seen}


def test_a_hook_that_raises_is_removed():
    def call():
        with suppress(KeyError):
            os.getloadavg()
        return get_hook()

    assert run_with_hook(Recorder(), call, (), {}) is None


def test_each_line_is_reported_whenever_it_starts():
    class Lines(Hook):
        def on_start(self, code):
            if code is loop.__code__:
                report_lines(event_frame())

        def on_line(self):
            seen.add(event_frame().f_locals.get("each"))

    def loop():
        for each in range(3): pass  # noqa: B007, E701  # fmt: skip

    seen = set()
    run_with_hook(Lines(), loop, (), {})
    end_lines()
    assert (seen, sys.gettrace()) == ({None, 0, 1, 2}, None)


def instrumented(function):
    return [step.opname for step in dis.get_instructions(function, adaptive=True) if "INSTRUMENTED" in step.opname]


def test_the_code_around_a_hook_is_not_rewritten_for_each_call():
    def caller():
        return run_with_hook(Hook(), instrumented, (caller,), {})

    assert "INSTRUMENTED_CALL" not in caller()


def test_a_function_is_not_slowed_down_for_good():
    events_of(program)
    run_for_long()
    program()
    assert not instrumented(program)


def test_closing_a_generator_runs_no_code_that_could_swallow_a_signal():
    def suspended():
        try:
            yield
        finally:
            pass

    events_of(program)
    next(generator := suspended())
    tool = getattr(events, "_tool", None)  # each callback counts an idle event
    before = tool and tool.idle_events
    generator.close()
    assert before == (tool and tool.idle_events)


def test_a_hook_that_a_finalizer_runs_while_the_events_are_switched_off_leaves_them_working(monkeypatch):
    class Finalizing(dict):
        def values(self):
            events_of(program)
            return [*super().values()]

    if hasattr(events, "_tool"):
        events._tool.switch_off()
        monkeypatch.setattr(events._tool, "_instrumented", Finalizing())
    expected = events_of(program)
    run_for_long()
    # Otherwise another thread would start a hook without the lock, and lose the events that are still being removed.
    assert not (hasattr(events, "_tool") and events._tool.is_on)
    assert events_of(program) == expected
    run_for_long()
