"""A hook gets the events of its own thread, as a profile function would, and leaves other code alone."""

import dis
import os
import re
import sys
import threading
from contextlib import suppress
from types import MethodType

import pytest

from rayrdma.actors.replicated.watch.events import event_frame, get_hook, report_returns, set_hook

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
    for _ in range(5_000):
        Box().size  # noqa: B018


class Recorder:
    def __init__(self):
        self.events = []

    def record(self, frame, event, argument):
        is_ours = frame.f_code.co_filename == __file__ and frame.f_code is not events_of.__code__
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


def events_of(install, function):
    recorder = Recorder()
    install(recorder if install is set_hook else recorder.record)
    try:
        function()
    finally:
        install(None)
    return recorder.events


def test_the_events_are_those_of_a_profile_function():
    expected = events_of(sys.setprofile, program)
    assert ("program", "c_call", "match") in expected
    for pause in (int, int, run_for_long):  # the first run instruments the code
        pause()
        events = events_of(set_hook, program)
        # Some versions of Python give a profile function no event for ``f(*args)``, or for a bound built-in.
        assert [each for each in events if each in expected or each[2] not in ("extend", "max")] == expected


def test_a_thread_keeps_its_events_whatever_another_does():
    others = []

    def watch_in_another_thread():
        thread = threading.Thread(target=lambda: others.extend(events_of(set_hook, program)) or run_for_long())
        thread.start()
        thread.join()
        numbers().__next__()

    events = events_of(set_hook, watch_in_another_thread)
    assert ("numbers", "c_call", "abs") in events
    assert "program" in {name for name, *_ in others} - {name for name, *_ in events}


def test_a_hook_that_raises_is_removed():
    def call():
        set_hook(Recorder())
        (lambda: os.getloadavg())()

    with pytest.raises(KeyError):
        call()
    assert get_hook() is None
    set_hook(None)


def instructions(function):
    return {step.opname for step in dis.get_instructions(function, adaptive=True)}


def test_the_code_around_a_hook_is_not_rewritten_for_each_call_and_not_slowed_down_for_good():
    def running():
        set_hook(Recorder())
        try:
            return instructions(running)
        finally:
            set_hook(None)

    assert "INSTRUMENTED_CALL" not in running()
    run_for_long()
    assert "INSTRUMENTED_RESUME" not in instructions(Box.size.fget)
