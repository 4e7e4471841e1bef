"""Measure how fast pooled actors deliver one message each: ``python -m benchmarks.many_messages``.

With ``--senders 500``, the script measures messages between 500 distinct pairs of actors. In a *backlog*, all messages
become due at once, and at *first contact* no pair has exchanged one before. For the last column, one caller calls the
senders in turn, and each call sends a message. Each such message takes four commands. Many messages between the same
two actors share those, and are much faster.
"""

import argparse
import tempfile
import time
from pathlib import Path

import rayrdma
from benchmarks.tables import label, table
from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.actors.replicated.caller.refs.actor_ref import find_running_actor

PHASES = "backlog, first contact", "backlog", "calls that each send one"
SETUP_S_PER_ACTOR = 0.005
"""The time that a backlog's messages are delayed for each sender, so that all are sent before the first is due."""


class Peer:
    def __init__(self) -> None:
        self.received_at: list[float] = []

    def send(self, other: "Peer", due: float = 0.0) -> None:
        rayrdma.send(other.receive, after=max(0.0, due - time.time()))

    def receive(self) -> None:
        self.received_at.append(time.time())

    @rayrdma.read
    def arrivals(self) -> list[float]:
        return self.received_at


def naming(name: str, storage: Path | str) -> dict[str, Path | str]:
    """Return the options of an actor. Only a stored one gets a name, because that makes its creation much slower."""
    return {"name": name, "storage_path": storage} if storage else {}


def measure(count: int, pools: tuple[str, str], storage: Path | str) -> list[float]:
    """Return the messages per second in each of `PHASES`."""
    senders, receivers = (
        [rayrdma.replicated(Peer).options(pool=pool, **naming(f"{role} {n}", storage)).remote() for n in range(count)]
        for role, pool in zip(("sender", "receiver"), pools, strict=True)
    )
    refs = {name: find_running_actor(name) for name in (senders[0].status().pool, receivers[0].status().pool)}
    pool = refs[senders[0].status().pool]
    rates = []
    for round, what in enumerate(PHASES, 1):
        is_backlog = what.startswith("backlog")
        began = time.time() + is_backlog * (1 + SETUP_S_PER_ACTOR * count)
        for sender, receiver in zip(senders, receivers, strict=True):
            sender.send(receiver, began)
        if is_backlog:
            time.sleep(began - time.time() - 0.05)  # this raises if the setup was too slow
        for receiver in receivers[:: -max(1, count // 20)]:  # a sample, because frequent reads would slow the pool
            while len(receiver.arrivals()) < round:
                time.sleep(0.05)
        time.sleep(0.2)
        while pool.status().messages.due:
            time.sleep(0.5)
        arrivals = [receiver.arrivals() for receiver in receivers]
        assert {*map(len, arrivals)} == {round}
        took_s = max(each[-1] for each in arrivals) - began
        rates.append(count / took_s)
    for ref in refs.values():
        ref.stop()
    return rates


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure messages between many pooled actors.")
    parser.add_argument("--senders", type=int, default=2_000)
    parser.add_argument("--cases", nargs="+", choices=("same", "other", "stored"), default=("same", "other", "stored"))
    options = parser.parse_args()
    with ray_session(), tempfile.TemporaryDirectory() as folder:
        cases = {
            "same": ("receivers in the same pool", ("a", "a"), ""),
            "other": ("receivers in another pool", ("b", "c"), ""),
            "stored": ("receivers in the same stored pool", ("d", "d"), Path(folder)),
        }
        chosen = map(cases.__getitem__, options.cases)
        rows = [(label(title), *measure(options.senders, pools, storage)) for title, pools, storage in chosen]
    print(table(("Messages per second", *map(label, PHASES)), rows))


if __name__ == "__main__":
    main()
