"""Careless operators: jobs with other settings, the same release deployed twice, and releases that extend the state.

Whatever they do, an acknowledged value is read back with the same meaning, or somebody gets an error.
"""

import math
from typing import NamedTuple

import rayrdma
from tests.simulation.checks import require
from tests.simulation.clients import Client
from tests.simulation.history import LOSSES
from tests.simulation.operator_actors import STAGES, orders_class

NAME = "orders"
OTHER_FLUSH_S = 0.7
MAX_RELEASE = 4
MIN_STEPS = 3
"""An upgrade takes so long that a short run would otherwise have only one."""
REFUSALS = rayrdma.UsageError, rayrdma.EnvironmentProblem


class Placed(NamedTuple):
    """An order, and whether the job that has placed it has asked that no acknowledged call be lost."""

    meaning: tuple[str, int]
    is_durable: bool


class Seen(NamedTuple):
    """All orders by their numbers, and whether the job that has read them has the storage path."""

    meanings: dict[int, tuple]
    has_storage: bool


class Operator(Client):
    """A job with the cluster's settings, which places an order, deploys the running or the next release, and reads."""

    def configure(self):
        self.has_storage, self.flush_seconds = self.configuration.stored, self.configuration.flush_seconds
        super().configure()

    def work(self):
        self.release, self.orders, steps = 0, None, 0
        while steps < MIN_STEPS or not self.run.stopping:
            self.step()
            steps += 1
            if not self.run.stopping:
                self.think()

    def step(self):
        if self.orders is None or self.random.random() < 0.5:  # as if the job had been submitted again
            self.orders = None
            with self.operation("open orders", NAME, expected=REFUSALS):
                cls = rayrdma.replicated(orders_class(self.release))
                self.orders = cls.options(name=NAME, pool=self.configuration.orders_pool, get_if_exists=True).remote()
        if self.orders is not None:
            self._place()
            self._deploy()
            self._read()

    def _place(self):
        meaning = self.random.choice(STAGES), self.random.randint(1, 9)
        with self.operation("place order", NAME, expected=REFUSALS) as placing:
            placing.value = Placed(meaning, self.has_storage and not self.flush_seconds)
            self.orders.place(placing.id, *meaning)

    def _deploy(self):
        with self.operation("deploy", NAME, expected=REFUSALS) as deployment:
            # Nobody returns to release 0, which would need a migration from cents to euros.
            wanted = self.orders.running_release() + self.random.choice([0, 1, 1])
            self.release = deployment.value = min(max(wanted, 1), MAX_RELEASE)
            with self.interruptible():
                self.orders.upgrade(orders_class(self.release))

    def _read(self):
        with self.operation("read orders", NAME, expected=REFUSALS) as reading:
            reading.value = Seen(self.orders.read_all(), self.has_storage)


class CarelessOperator(Operator):
    """A job that lacks the storage path, or has another ``flush_seconds``."""

    def configure(self):
        self.has_storage = self.configuration.stored and self.random.random() < 0.5
        self.flush_seconds = 0.0 if self.configuration.flush_seconds else OTHER_FLUSH_S
        if self.has_storage:
            rayrdma.init(self.run.world.disk.path, flush_seconds=self.flush_seconds)
        if self.random.random() < 0.7:  # otherwise it competes for the name
            self.think()


def check_orders(history):
    """An acknowledged order is read back with the same meaning, unless a job has accepted its loss by its settings."""
    placings = history.of_kind("place order")
    for reading in history.of_kind("read orders"):
        if not reading.succeeded:
            continue
        for placing in placings:
            meaning = reading.value.meanings.get(placing.id)
            require(meaning in (None, placing.value.meaning), "an order has changed its meaning", placing, reading)
            if meaning is None and placing.succeeded and placing.ended < reading.started:
                is_promised = placing.value.is_durable and reading.value.has_storage
                may_be_lost = history.faults_during(LOSSES, placing.start, math.inf) and not is_promised
                require(may_be_lost, "an acknowledged order is lost without an error", placing, reading)


def check_deployments(history):
    """A release that only extends the state upgrades at the first try."""
    deployments = [each for each in history.of_kind("deploy") if each.value is not None]
    for deployment in deployments:
        if isinstance(deployment.error, rayrdma.UsageError) and "nothing was upgraded" in str(deployment.error):
            is_rollback = any(each.value > deployment.value and each.start < deployment.end for each in deployments)
            require(is_rollback, "a release that only extends the state was refused", deployment)


OPERATOR_CHECKS = check_orders, check_deployments
