"""A replay prints and logs nothing, but still captures its own output."""

import logging
import sys
import warnings
from contextlib import redirect_stdout
from io import StringIO

import pytest

from tests.framework.determinism.machines import machine_of, run


def run_and_replay(body):
    machine, results = machine_of(), []
    for machine.execution.is_replay in (False, True):
        results.append(run(body, machine=machine))
    assert results[0] == results[1]
    return results[0]


def test_output_appears_once(capsys, caplog):
    def body():
        print("out")
        print("err", file=sys.stderr)
        logging.getLogger("user").warning("logged")
        warnings.warn("warned", stacklevel=1)

    with pytest.warns(UserWarning, match="warned") as warned:
        run_and_replay(body)
    assert (*capsys.readouterr(), caplog.messages, len(warned)) == ("out\n", "err\n", ["logged"], 1)


def test_a_buffer_around_the_process_is_its_standard_output():
    with redirect_stdout(StringIO()) as outside:
        run_and_replay(lambda: print("out"))
    assert outside.getvalue() == "out\n"


def test_a_replay_captures_its_own_output():
    buffers = []

    def body():
        buffers[:] = [StringIO() for _ in range(3)]
        print("a", file=buffers[0])
        with redirect_stdout(buffers[1]):
            print("b")
        (logger := logging.Logger("user")).addHandler(logging.StreamHandler(buffers[2]))
        logger.error("c")
        previous, sys.stdout = sys.stdout, (assigned := StringIO())
        print("d")
        sys.stdout = previous
        with warnings.catch_warnings(record=True, action="always") as caught:
            warnings.warn("e", stacklevel=1)
        return [each.getvalue() for each in (*buffers, assigned)], len(caught)

    assert run_and_replay(body) == (["a\n", "b\n", "c\n", "d\n"], 1)


def test_a_replay_raises_what_the_first_execution_raised():
    class Unprintable:
        def __str__(self):
            raise KeyError

    def body():
        with pytest.raises(KeyError):
            print(Unprintable())
        with pytest.raises(UserWarning), warnings.catch_warnings(action="error"):
            warnings.warn("an error", stacklevel=1)
        return True

    assert run_and_replay(body)


def test_rayrdmas_own_lines_are_not_silenced(caplog):
    own = {"__name__": "rayrdma.framework.replica.runner", "logging": logging}
    run_and_replay(eval("lambda: logging.getLogger(__name__).warning('own')", own))
    assert caplog.messages == ["own", "own"]
