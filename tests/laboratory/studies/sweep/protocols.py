"""Protocols with which a point of a sweep goes wrong."""

import os
import signal
import time

from rayrdma import Protocol, UsageError


class Plain(Protocol):
    name = "plain"
    needs_memories = False
    elects = False
    value = "v0"

    async def propose(self, value):
        self.process.decide(self.value)


class Fails(Plain):
    """Goes wrong in a different way for each number of processes."""

    name = "fails"

    @classmethod
    def tolerates(cls, n, m):
        if n == 5:
            time.sleep(1000)
        return super().tolerates(n, m)

    async def propose(self, value):
        if self.process.n == 2:
            raise KeyError("<script>alert(1)</script>\n=1+1" + " long" * 50_000)
        if self.process.n == 3:
            os._exit(3)
        self.process.decide(value if self.process.n == 4 else "v0")


class KillsItsWorker(Plain):
    """With two processes, kills the Ray worker that has started its process. It must run only in a Ray task."""

    name = "kills-its-worker"

    async def propose(self, value):
        if self.process.n == 2:
            os.kill(os.getppid(), signal.SIGKILL)
            time.sleep(1000)
        await super().propose(value)


class Formula(Plain):
    name = '=HYPERLINK("x") <b>$_$</b> 名'


class Service(Plain):
    name = "service"
    decides = False
    problem = ()
    clients = 8

    async def propose(self, value):
        self.settled = True


class Refuses(Plain):
    """Raises the same error before its start with two processes, and after it with three."""

    name = "refuses"

    def __init__(self, process):
        super().__init__(process)
        if process.n == 2:
            raise UsageError("too long")

    async def propose(self, value):
        if self.process.n == 3:
            raise UsageError("too long")
        await super().propose(value)
