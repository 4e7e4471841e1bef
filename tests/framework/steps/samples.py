"""Steps for the tests, and the ways to call a step."""

import asyncio
import time

import pytest

import rayrdma


@rayrdma.step
def count(label):
    """The fixture ``runs`` replaces this step."""
    raise NotImplementedError


@rayrdma.step
def note(label, seconds=0):
    number = count(label)
    time.sleep(seconds)
    return number


@rayrdma.step
async def note_later(label, seconds=0):
    number = count(label)
    try:
        await asyncio.sleep(seconds)
    except asyncio.CancelledError:
        count(f"{label} cancelled")
        raise
    return number


@rayrdma.step
def do(function, *args):
    return function(*args)


@rayrdma.step
async def do_async(function, *args):
    return function(*args)


async def blocking(self, *args):
    return do(*args)


async def awaited(self, *args):
    return await do_async(*args)


async def in_thread(self, *args):
    return await do.remote(*args)


each_form = pytest.mark.parametrize("form", [blocking, awaited, in_thread])
