"""The checks of `tests.machines.shop`. They compare what the shop has sent with what the customer has seen."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from tests.examples.shop.releases import Release, read_lines, read_requests

CENTS = {"book": 1200, "desk": 64000}
STAGES = ["waiting", "accepted", "paid", "shipped"]
PROVIDERS = {"payment": "paid", "mail": "shipped", "carrier": "shipped"}
"""The providers in the order of the workflow, each with the first stage that proves its request to have finished."""
ELECTION_S = 5.0
"""How far apart the loss of a leader and a replica's news of its successor may be."""
PAYMENT_S = 3.0
"""How long the payment service delays each response. That spans several orders, so payments are always in flight."""


class Loss(NamedTuple):
    """The loss of a leader: from just before its kill until its steps and tasks can no longer begin."""

    began: float
    ended: float
    cause: str = "kill"


def repeats_are_allowed(runs: Sequence[float], finished_by: float, losses: Sequence[Loss]) -> bool:
    """Return whether each repeat of a task follows a separate loss at which the task was in flight.

    Args:
        runs: when each run reached its provider.
        finished_by: the time of the first evidence that the actor had the task's result.
    """
    unused = iter([loss for loss in losses if loss.began < finished_by])
    return all(
        any(earlier < loss.ended and loss.began < later for loss in unused) for earlier, later in pairwise(sorted(runs))
    )


class Record:
    """What a run has left in its folder."""

    def __init__(self, folder: Path) -> None:
        self.calls = read_lines(folder / "calls")
        self.orders = {order["id"]: order for order in read_lines(folder / "orders")}
        self.runs = read_requests(folder)
        self.payments = {order: runs for (provider, order), runs in self.runs.items() if provider == "payment"}
        self.statuses = read_lines(folder / "status")
        self.sightings: dict[str, list[tuple[float, int]]] = {}  # when each order was seen at which of `STAGES`
        for call in self.calls:
            if call["method"] != "quote":
                order = call["result"]
                assert order["stage"] in STAGES, order
                self.sightings.setdefault(order["id"], []).append((call["ended"], STAGES.index(order["stage"])))

    def check_orders(self) -> None:
        """Check that no order was lost or set back, and that each was paid for and shipped."""
        for order_id, sightings in self.sightings.items():
            assert order_id in self.orders, f"{order_id} was lost"
            stages = [stage for _, stage in sightings]
            assert stages == sorted(stages), f"{order_id} was set back"
        for provider in "payment", "carrier":
            assert {key for each, key in self.runs if each == provider} == self.orders.keys()
        for order_id, order in self.orders.items():
            assert order["stage"] == "shipped", order
            assert {run["body"]["cents"] for run in self.runs["payment", order_id]} == {order["charged_cents"]}, order

    def check_versions(self, releases: Sequence[Release]) -> None:
        """Check that an order kept the workflow that it began with, and paid the price at its approval."""
        by_quote = {CENTS["book"] + release.shipping_cents: release for release in releases}
        quoted = [by_quote[call["result"]] for call in self.calls if call["method"] == "quote"]
        assert [new for old, new in pairwise([None, *quoted]) if new != old] == releases
        for before, call, after in zip(self.calls, self.calls[1:], self.calls[2:], strict=False):
            if call["method"] not in ("place", "decide"):
                continue
            running = by_quote[before["result"]], by_quote[after["result"]]
            order = self.orders[call["result"]["id"]]
            if call["method"] == "place":
                mails = self.runs.get(("mail", order["id"]))
                receipt = mails[0]["body"]["text"] if mails else ""
                assert receipt in {release.receipt for release in running}, (order, receipt, running)
            if call["result"]["stage"] == "accepted":
                (product,) = order["cart"]["items"]
                prices = {CENTS[product] + release.shipping_cents for release in running}
                assert order["charged_cents"] in prices, (order, running)
        for order_id in self.orders:
            self._check_versions_of_requests(order_id)

    def _check_versions_of_requests(self, order_id: str) -> None:
        """Check that an order's step and its task ran with the release that called them."""
        payment = self.runs["payment", order_id][0]
        (product,) = self.orders[order_id]["cart"]["items"]
        assert payment["body"]["cents"] == CENTS[product] + payment["body"]["shipping_cents"], payment

        # The task was called between the two requests, so its release gave one of the quotes around that time.
        booking = self.runs["carrier", order_id][0]
        quotes = [call for call in self.calls if call["method"] == "quote"]
        first = sum(quote["ended"] < payment["received_at"] for quote in quotes) - 1
        last = sum(quote["began"] < booking["received_at"] for quote in quotes)
        prices = {quote["result"] for quote in quotes[first : last + 1]}
        assert CENTS["book"] + booking["body"]["postage_cents"] in prices, (booking, prices)

    def check_keys(self) -> None:
        """Check that a repeat has the key and body of the first request, and that no two orders share a key."""
        for first, *repeats in self.runs.values():
            for repeat in repeats:
                assert (repeat["key"], repeat["body"]) == (first["key"], first["body"]), (first, repeat)
        keys = [runs[0]["key"] for runs in self.payments.values()]
        assert len(set(keys)) == len(keys), "two orders have one key"

    def payments_in_flight(self, loss: Loss) -> set[str]:
        """Return the orders whose payment had reached the service before a loss, and got no response until after it."""
        return self._payments_between(loss.ended - PAYMENT_S, loss.began)

    def payments_repeated(self, loss: Loss) -> set[str]:
        """Return the orders whose payment reached the service both before and after the start of a loss."""
        return self._payments_between(-math.inf, loss.began) & self._payments_between(loss.began, math.inf)

    def _payments_between(self, start: float, end: float) -> set[str]:
        return {order for order, runs in self.payments.items() if any(start < run["received_at"] < end for run in runs)}

    def check_interruptions(self, losses: Sequence[Loss]) -> None:
        """Check that each type of failure interrupted payments, and that all of those were sent again."""
        for cause in {loss.cause for loss in losses}:
            interrupted = [self.payments_in_flight(loss) for loss in losses if loss.cause == cause]
            assert any(interrupted), f"no payment was in flight in any {cause}"
        for loss in losses:
            missing = self.payments_in_flight(loss) - self.payments_repeated(loss)
            assert not missing, f"{missing} were not sent again after {loss}"

    def check_repeats(self, losses: Sequence[Loss]) -> None:
        """Check that a payment or a task was repeated only if it was in flight in a loss."""
        for task, runs in self.runs.items():
            if len(runs) > 1:
                times = [run["received_at"] for run in runs]
                assert repeats_are_allowed(times, self._finished_by(*task), losses), (task, times, losses)

    def depositions(self, kills: Sequence[Loss]) -> list[Loss]:
        """Return the changes of leader that no kill explains. A host that is short of CPU causes them."""
        # Each replica reports the same election with its own time.
        news = sorted({tuple(election) for status in self.statuses for election in status["elections"]})
        elections = [at for (_, old), (at, new) in pairwise([(0, None), *news]) if new != old]
        for kill in kills:
            if successors := [at for at in elections if kill.began < at < kill.ended + ELECTION_S]:
                elections.remove(successors[0])
        depositions = [Loss(at - ELECTION_S, at + ELECTION_S, "deposition") for at in elections]

        # The status lists no election if the leader changes while a lost node is replaced.
        for old, new in pairwise(status for status in self.statuses if status["leader"]):
            began, ended = old["began"] - ELECTION_S, new["ended"]
            is_explained = any(loss.began < ended and began < loss.ended for loss in [*kills, *depositions])
            if old["leader"] != new["leader"] and not is_explained:
                depositions.append(Loss(began, ended, "deposition"))
        return depositions

    def _finished_by(self, provider: str, key: str) -> float:
        """Return when a task's successor began, or when the customer saw its result if that was earlier."""
        if key in self.orders:
            siblings = [(each, key) for each in PROVIDERS if (each, key) in self.runs]
            seen = [at for at, stage in self.sightings.get(key, ()) if stage >= STAGES.index(PROVIDERS[provider])]
        else:
            siblings = [task for task in self.runs if task[1] not in self.orders]  # the reminders
            seen = []
        began = self.runs[provider, key][0]["received_at"]
        successors = [at for task in siblings if (at := self.runs[task][0]["received_at"]) > began]
        return min([*seen, *successors], default=math.inf)
