"""A refused upgrade is one line, unless the user's code has raised the error."""

import asyncio

import pytest

import rayrdma


class Waiting:
    async def wait(self):
        await asyncio.sleep(1000)
        self.later()

    def later(self):
        pass


class Incomplete:
    def other(self):
        pass


def test_a_refused_upgrade_has_no_traceback_of_the_actor(world):
    actor = rayrdma.replicated(Waiting).remote()
    waiting = actor.wait.remote()
    actor.later()
    with pytest.raises(rayrdma.UsageError, match="nothing was upgraded") as refusal:
        actor.upgrade(Incomplete)
    assert not getattr(refusal.value, "__notes__", None)
    assert waiting is not None
