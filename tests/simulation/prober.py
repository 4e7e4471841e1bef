"""The client that measures how long a healthy actor takes, before the first fault.

Every wait in the framework has a timeout and a retry. A lost wake-up therefore breaks no other check: it only makes
each call take as long as that timeout.
"""

import time

import ray

from tests.simulation.clients import Client
from tests.simulation.configuration import WAITING_LEDGER
from tests.simulation.history import PROMPT_S
from tests.simulation.primitive_clients import Item

ATTEMPTS = 4
"""How often a probe is tried. The first attempts may have to wait for a connection, or for a process to start."""
SETTLE_S = 0.03
"""How long a probe lets the actor go back to sleep, or lets a waiting call reach it."""
POLL_S = 0.02


class Prober(Client):
    """Records the shortest duration of each kind of operation. Each probe returns the time at which it began."""

    def work(self):
        self._name, _ = self.random.choice(self.configuration.ledgers)
        self._ledger = self.handle(self._name)
        probes = {"a write": self._write, "a read": self._read, "a .remote() call": self._call_remotely}
        if "messages" in self.features:
            probes["a message and its callback"] = self._send
        if "queue" in self.features:
            probes["waking a caller that waits for an item"] = self._wake_consumer
        if self.configuration.max_tail:
            probes["an async method"] = self._wait
        for what, probe in probes.items():
            durations = []
            while len(durations) < ATTEMPTS and min(durations, default=PROMPT_S) >= PROMPT_S:
                time.sleep(SETTLE_S)
                started_at = probe()
                durations.append(self.kernel.now - started_at)
            self.history.latencies[what] = min(durations)

    def _write(self):
        with self.operation("write", self._name) as write:
            write.heads[self._name] = self._ledger.append(write.id)
        return write.start

    def _read(self):
        with self.operation("read", self._name) as read:
            read.heads[self._name] = self._ledger.head()
        return read.start

    def _call_remotely(self):
        with self.operation("write", self._name) as write:
            write.heads[self._name] = ray.get(self._ledger.append.remote(write.id))
        return write.start

    def _send(self):
        with self.operation("send", self._name) as send:
            send.heads[self._name] = self._ledger.send(send.id, self._name, self._ledger)
        while send.succeeded and self._ledger.head()[0] < send.heads[self._name][0] + 2:  # received, and confirmed
            time.sleep(POLL_S)
        return send.start

    def _wake_consumer(self):
        queue = self.queue()

        def consume():
            with self.operation("get", "queue") as get:
                get.value = queue.get().number

        consumer = self.kernel.spawn(self.process, consume, "consumer")
        time.sleep(SETTLE_S)
        with self.operation("put", "queue") as put:
            queue.put(Item(put.id))
        self.kernel.wait_until(lambda: consumer.done, consumer.finished, None, "the consumer")
        return put.start

    def _wait(self):
        with self.operation("append_and_wait", WAITING_LEDGER) as call:
            call.heads[WAITING_LEDGER] = self.handle(WAITING_LEDGER).append_and_wait(call.id, SETTLE_S)
        return call.start + SETTLE_S
