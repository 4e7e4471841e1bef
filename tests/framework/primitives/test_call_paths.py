"""Whichever way a ready-made object is called, it answers and raises as the plain Python object does."""

from __future__ import annotations

import asyncio
import multiprocessing
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection
from typing import Any

import pytest
import ray
from hypothesis import given, settings
from hypothesis import strategies as st

import rayrdma
from rayrdma.framework.api.decorator import Handle
from rayrdma.framework.primitives.collections import Entries
from rayrdma.framework.primitives.queue_state import Items

pytestmark = pytest.mark.live

KEYS = st.sampled_from(["a", "b", 1, None, (1, "a"), 2.5]) | st.just([1])  # a list is no key
VALUES = st.none() | st.integers() | st.lists(st.text(max_size=2), max_size=2)
CALLS = st.one_of(
    st.tuples(st.just("dict"), st.sampled_from(["get", "pop"]), st.tuples(KEYS) | st.tuples()),
    st.tuples(st.just("dict"), st.just("setdefault"), st.tuples(KEYS, VALUES)),
    st.tuples(st.just("dict"), st.sampled_from(["popitem", "clear", "size", "copy"]), st.tuples()),
    st.tuples(st.just("queue"), st.just("put"), st.tuples(st.lists(VALUES, max_size=3) | st.just(3))),
    st.tuples(st.just("queue"), st.just("get"), st.tuples(st.integers(0, 2) | st.just("two"))),
    st.tuples(st.just("queue"), st.sampled_from(["size", "has_room"]), st.tuples()),
)
WAYS = "directly", "in an event loop", "without Ray", "through Ray"


def outcome(call: Callable[[], Any]) -> Any:
    """What a call returns, or the type and the text of what it raises."""
    try:
        return call()
    except ray.exceptions.RayTaskError as error:
        return type(error.cause), str(error.cause)
    except Exception as error:
        return type(error), str(error)


def serve(objects: dict[str, Handle], asked: Connection) -> None:
    """In a process without Ray."""
    while call := asked.recv():
        name, method, arguments = call
        asked.send(outcome(lambda: getattr(objects[name], method)(*arguments)))  # noqa: B023
    assert not ray.is_initialized()


@pytest.fixture
def ways(on_ray: str) -> Iterator[dict[str, Callable[..., Any]]]:
    made = {"dict": rayrdma.Dict(), "queue": rayrdma.Queue(maxsize=4)}
    objects = {name: thing._actor for name, thing in made.items()}
    asked, child = multiprocessing.Pipe()
    process = multiprocessing.get_context("spawn").Process(target=serve, args=(objects, child))
    process.start()

    def ask(*call: Any) -> Any:
        asked.send(call)
        return asked.recv()

    def method(name: str, method: str) -> Any:
        return getattr(objects[name], method)

    async def wait(name: str, called: str, arguments: tuple[Any, ...]) -> Any:
        return await method(name, called).call_async(*arguments)

    yield {
        "directly": lambda name, called, arguments: outcome(lambda: method(name, called)(*arguments)),
        "in an event loop": lambda *call: outcome(lambda: asyncio.run(wait(*call))),
        "without Ray": ask,
        "through Ray": lambda name, called, arguments: outcome(
            lambda: ray.get(method(name, called).remote(*arguments))
        ),
    }
    asked.send(None)
    process.join()
    assert process.exitcode == 0
    for thing in made.values():
        thing.stop()


@pytest.mark.slow
def test_it_answers_as_the_plain_object(ways: dict[str, Callable[..., Any]]) -> None:
    @settings(max_examples=10)
    @given(st.lists(st.tuples(st.sampled_from(WAYS), CALLS), max_size=20))
    def compare(calls: list[tuple[str, tuple[str, str, tuple[Any, ...]]]]) -> None:
        plain: dict[str, Any] = {"dict": Entries(), "queue": Items(4)}
        ways["directly"]("dict", "clear", ())
        while ways["directly"]("queue", "get", (1,)):
            pass
        for way, (name, method, arguments) in calls:
            expected = outcome(lambda: getattr(plain[name], method)(*arguments))  # noqa: B023
            assert ways[way](name, method, arguments) == expected, way

    compare()
