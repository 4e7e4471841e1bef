"""The client of a ledger's async methods. It waits for calls in every way, and gives up on some."""

import asyncio
import time

import ray
from ray.exceptions import GetTimeoutError, TaskCancelledError

from tests.simulation.clients import Client
from tests.simulation.configuration import WAITING_LEDGER


class Waiter(Client):
    """Each call's kind is the name of its method."""

    def step(self):
        handle = self.handle(WAITING_LEDGER)
        kinds = ["pass_gate", "append_and_wait"] * 2 + ["spawn", "hang", "iterate_and_wait"]
        kind = self.random.choice(kinds + ["hash_and_wait"] * self.configuration.has_blockers)
        seconds = self.random.choice([0.0, 0.02, 0.3, 1.0, 3.0])
        patience = self.moment() if kind == "hang" or self.random.random() < 0.3 else None
        call = self.random.choice([self.block, self.call_from_task, self.call_remotely])
        call(kind, getattr(handle, kind), seconds, patience)

    def block(self, kind, method, seconds, patience):
        with self.operation(kind, WAITING_LEDGER, expected=(GetTimeoutError,)) as call, self.interruptible():
            call.heads[WAITING_LEDGER] = method.options(timeout=patience)(call.id, seconds)

    def call_from_task(self, kind, method, seconds, patience):
        with self.operation(kind, WAITING_LEDGER, expected=(TimeoutError,), thread=f"task {self.kernel.now}") as call:
            call.heads[WAITING_LEDGER] = asyncio.run(asyncio.wait_for(method.call_async(call.id, seconds), patience))

    def call_remotely(self, kind, method, seconds, patience):
        thread = f"reference {self.kernel.now}"  # a cancelled reference does not say whether its call has started
        with self.operation(kind, WAITING_LEDGER, expected=(TaskCancelledError,), thread=thread) as call:
            reference, call.is_remote = method.remote(call.id, seconds), True
            if patience is not None:
                time.sleep(patience)
                ray.cancel(reference)
            call.heads[WAITING_LEDGER] = ray.get(reference)


class Deserter(Waiter):
    """Makes one call that never ends. The nemesis kills it meanwhile."""

    def work(self):
        call = self.random.choices([self.block, self.call_from_task, self.call_remotely], [2, 2, 1])[0]
        call("hang", self.handle(WAITING_LEDGER).hang, 0.0, None)
