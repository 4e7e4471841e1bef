"""A class or an option that cannot be replicated is rejected with a one-line error."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

import rayrdma
from rayrdma.model.errors import UsageError


class Waiting:
    async def wait(self) -> None: ...


class Refusing:
    class Refused(ValueError):
        """A nested class is not a method, so it is accepted."""


def test_a_nested_class_is_accepted() -> None:
    assert rayrdma.replicated()(Refusing).Refused is Refusing.Refused


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (lambda: rayrdma.replicated(atomic=True)(Waiting), r"^Waiting has async methods, whose calls overlap "),
        (lambda: rayrdma.replicated(replicas="3"), r"^replicas and memories must be integers >= 1, not '3' and 3\. "),
        (lambda: rayrdma.replicated(state_bytes=0), r"^a log cannot have state_bytes=0; give at least 1$"),
        (lambda: rayrdma.replicated(state_bytes="1 MB"), r"^state_bytes must be an integer, not '1 MB'$"),
        (lambda: rayrdma.replicated(machines=1.5), r"^the number of machines must be an integer >= 1, not 1\.5$"),
        (
            lambda: rayrdma.Queue(1.5),
            r"^the maxsize of a Queue \(its first argument\) must be an integer, not 1\.5$",
        ),
        (lambda: rayrdma.Semaphore("gpus"), r"^the value of a Semaphore \(.*\) must be an integer, not 'gpus'$"),
        (lambda: rayrdma.Barrier(0), r"^the number of parties of a Barrier must be an integer >= 1, not 0$"),
        (lambda: rayrdma.get_actor(3), r"^an actor's name must be a str, not 3$"),
        (lambda: rayrdma.get_actor("\ud800"), r"^the name '\\ud800' cannot be encoded as UTF-8, which Ray requires; "),
        (lambda: rayrdma.Dict({"a": 1}), r"^an actor's name must be a str, not \{'a': 1\}$"),
        (
            lambda: rayrdma.Lock("upload", lease=-1),
            r"^lease must be a positive number of seconds, not -1\. The default is 10\.$",
        ),
        (lambda: rayrdma.Lock("upload", lease="10"), r"^lease must be a positive number of seconds, not '10'\. "),
    ],
)
def test_a_slip_is_said_in_one_line(wrong: Callable[[], Any], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        wrong()
