"""Inside a method, the usual clocks read log time."""

import copy
import dataclasses
import importlib
import logging
import pickle
import queue
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from datetime import UTC, date, datetime
from time import monotonic, perf_counter

import cloudpickle
import pydantic
import pytest

import rayrdma
from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.determinism.clock import TICK_NS
from rayrdma.framework.determinism.install import install
from tests.framework.determinism.machines import START_NS, call, machine_of, moment, run

START_S = START_NS // 10**9


@dataclasses.dataclass
class Stamped:
    at: float = dataclasses.field(default_factory=time.time)
    when: datetime = dataclasses.field(default_factory=datetime.now)


class Model(pydantic.BaseModel):
    at: float = pydantic.Field(default_factory=time.time)
    when: datetime = pydantic.Field(default_factory=datetime.now)


class Instant(datetime):
    pass


@pytest.mark.parametrize(
    ("read", "expected"),
    [
        (time.time, START_S),
        (time.time_ns, START_NS),
        (monotonic, START_S),
        (time.monotonic_ns, START_NS),
        (time.gmtime, time.gmtime(START_S)),
        (lambda: time.localtime(None), time.localtime(START_S)),
        (lambda: time.gmtime(0), time.gmtime(0)),
        (time.ctime, time.ctime(START_S)),
        (time.asctime, time.ctime(START_S)),
        (lambda: time.strftime("%Y-%m"), "2001-09"),
        (datetime.now, datetime.fromtimestamp(START_S)),
        (datetime.today, datetime.fromtimestamp(START_S)),
        (lambda: datetime.now(UTC), datetime.fromtimestamp(START_S, UTC)),
        (lambda: datetime.now(tz=UTC), datetime.fromtimestamp(START_S, UTC)),
        (datetime.utcnow, datetime(2001, 9, 9, 1, 46, 40)),
        (Instant.now, Instant.fromtimestamp(START_S)),
        (date.today, date.fromtimestamp(START_S)),
        (lambda: Stamped().at, START_S),
        (lambda: Stamped().when, datetime.fromtimestamp(START_S)),
        (lambda: Model().at, START_S),
        (lambda: Model().when, datetime.fromtimestamp(START_S)),
    ],
)
def test_a_command_reads_log_time(read, expected):
    result = run(read)
    assert result == expected
    assert isinstance(result, int | float) or type(result) is type(expected)


def test_readings_and_sleeps_advance_the_clock():
    def body():
        first, second = time.time_ns(), time.monotonic_ns()
        time.sleep(3600)
        return first, second, time.time_ns(), rayrdma.now()

    machine = machine_of()
    machine.execution.is_replay = True
    after_ns = START_NS + 2 * TICK_NS + 3600 * 10**9
    assert run(body, machine=machine) == (START_NS, START_NS + TICK_NS, after_ns, START_S)
    assert machine.execution.clock_ns == after_ns + TICK_NS


def test_the_first_execution_really_sleeps():
    start = perf_counter()
    assert run(lambda: time.sleep(0.02) or time.time_ns()) == START_NS + 20_000_000
    assert perf_counter() - start >= 0.02


@pytest.mark.parametrize(("seconds", "error"), [(-1, ValueError), ("1", TypeError), (float("nan"), ValueError)])
def test_a_replay_rejects_the_same_sleeps(seconds, error):
    machine = machine_of()
    for machine.execution.is_replay in (False, True):
        with pytest.raises(error):
            run(lambda: time.sleep(seconds), machine=machine)


def test_after_an_effect_real_time_passes():
    def body():
        start = time.time()
        machine.execution.effect = "opens a file"
        threading.Event().wait(0.02)
        return time.time() - start

    machine = machine_of()
    assert run(body, machine=machine) >= 0.019


def test_a_read_sees_the_current_log_time():
    machine = machine_of()
    assert run(monotonic, READ_MOMENT, machine) == pytest.approx(time.time(), abs=600)
    machine.execution.log_time_ns = lambda: 5 * 10**9
    assert run(lambda: (time.time(), monotonic()), READ_MOMENT, machine) == (5, 5)
    assert machine.execution.clock_ns == 0


def test_a_released_entry_and_other_threads_see_the_real_clock():
    def on_a_thread():
        with ThreadPoolExecutor() as executor:
            return executor.submit(copy_context().run, lambda: time.time()).result()

    assert run(time.time, moment(key=b"")) > START_S + 10**8
    assert run(lambda: time.time(), moment(key=b"")) > START_S + 10**8
    assert run(on_a_thread) > START_S + 10**8


def test_waits_logging_and_imports_do_not_use_the_commands_clock(tmp_path, monkeypatch):
    (tmp_path / "reads_the_clock.py").write_text("import time\nAT = time.time()")
    monkeypatch.syspath_prepend(tmp_path)

    def body():
        with pytest.raises(queue.Empty):
            queue.Queue().get(timeout=0.01)
        assert not threading.Semaphore(0).acquire(timeout=0.01)
        logging.getLogger("user").error("a record has a timestamp")
        assert importlib.import_module("reads_the_clock").AT > START_S + 10**8
        return time.time_ns()

    assert run(body) == START_NS
    del sys.modules["reads_the_clock"]


class Uptime:
    def __init__(self):
        self.start = monotonic()

    def seconds(self):
        return monotonic() - self.start


def test_the_constructors_monotonic_clock_is_comparable():
    before = time.time()
    machine = machine_of(Uptime)
    assert before <= machine.value.start <= time.time()
    assert call(machine, "seconds", moment()) == START_S - machine.value.start


def test_patched_functions_are_copied_by_name():
    install()
    for function in (time.time, time.sleep, datetime.now, date.today, Instant.now, print):
        assert copy.deepcopy(function) is function
        for module in (pickle, cloudpickle):
            assert b"rayrdma" not in (data := module.dumps(function))
            assert pickle.loads(data) == function


@pytest.mark.slow
def test_only_install_patches_for_good_and_it_changes_no_digest():
    code = """
import inspect, os, random, sys, time, uuid, numpy.random
from datetime import date, datetime
from rayrdma.framework.construction.constructor import construct
from rayrdma.framework.determinism.install import install
from rayrdma.framework.core.serde.digest import digest

functions = [time.time, time.monotonic, os.urandom, datetime.now, date.today, uuid.uuid1, random.random, random.seed]
functions += [random.choice, numpy.random.rand, numpy.random.seed, print]
def describe():
    each = [(digest(f), type(f), f.__name__, f.__qualname__, f.__doc__) for f in functions]
    return each, inspect.signature(datetime.now)
before, finders = describe(), [*sys.meta_path]
construct(dict, (), {})
assert time.monotonic.__self__ is time and sys.meta_path == finders
install(), install()
assert describe() == before and type(datetime.now()) is datetime and datetime.now == functions[3]
random.seed(1)
assert random.random() == random.Random(1).random()
"""
    subprocess.run([sys.executable, "-c", code], check=True)
