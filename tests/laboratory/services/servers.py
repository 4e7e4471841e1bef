"""The example services, small ones with known behaviour, and their mutants."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from rayrdma import Experiment, KeyValueStore, Request, Result, RunConfig, ScalingConfig, Service, everyone, static
from rayrdma.laboratory.inputs.reference import resolve

EXAMPLES = Path(__file__).parents[3] / "examples/services"
RAFT, MU = f"{EXAMPLES}/raft.py:Raft", f"{EXAMPLES}/mu.py:Mu"
SINGLE = f"{__file__}:Single"
Raft: Any = resolve(RAFT)
Mu: Any = resolve(MU)


def run(service: Any, servers: int | None = None, faults: Any = (), **config: Any) -> Result:
    return Experiment(service, scaling=ScalingConfig(servers), run=RunConfig(**config), faults=faults).run()


class Single(Service):
    """One server, which answers at once."""

    name = "single"
    needs_memories = elects = False
    usual_processes = 1
    recovers = True
    bug = ""

    async def serve(self) -> None:
        store, earlier = KeyValueStore(), {}
        while True:
            _, request = await self.process.receive(Request)
            if self.bug == "silent":
                continue
            if self.bug == "stale" and request.operation == "read":
                self.reply(request, earlier.get(request.key))
                continue
            if self.bug == "loses" and request.operation == "write" and request.number % 5 == 0:
                self.reply(request, None)
                continue
            if self.bug == "repeats":
                store._sessions.clear()
            if request.operation != "read":
                earlier[request.key] = store.values.get(request.key)
            result = store.apply(request)
            if self.bug == "babbles" and request.operation == "write":
                result = "garbage"
            self.reply(request, result[:-1] if self.bug == "truncates" and result else result)


class ForgetfulRaft(Raft):
    """Does not store its log, so a restart can lose a committed write."""

    name = "forgetful-raft"

    def save_entry(self, index: int, entry: Any) -> None:
        self.log[index:] = [entry]


class HastyRaft(Raft):
    """Commits before any follower has the entry."""

    name = "hasty-raft"

    def replicate(self, request: Request | None) -> None:
        super().replicate(request)
        self.commit(len(self.log))


class MuWithoutPermissions(Mu):
    """Lets everybody write, so a deposed leader does not notice that it is."""

    name = "mu-without-permissions"

    @classmethod
    def regions(cls, n: int) -> list[Any]:
        return [replace(region, permission=everyone(n), legal_change=static) for region in super().regions(n)]
