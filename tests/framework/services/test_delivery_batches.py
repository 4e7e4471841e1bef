"""The messages of many routes share requests, and a route that is slow or fails does not hold up the others."""

import time

import pytest

import rayrdma
from rayrdma.framework.replica import outbox_view
from rayrdma.framework.services.delivery_batch import MAX_BATCH_ROUTES
from rayrdma.framework.services.outbox_dispatcher import MAX_DELIVERY_THREADS
from tests.leftovers import wait_for

SETUP_S = 20.0


class Peer:
    def __init__(self):
        self.notes, self.results = [], []

    def send(self, to, method, *words, at=0.0):
        """Send one message for each word, due at a given time. ``to`` is a handle, a name, or None for this actor."""
        to = self if to is None else rayrdma.get_actor(to) if isinstance(to, str) else to
        after = max(0.0, at - time.time())
        return [rayrdma.send(getattr(to, method), word, after=after, then=self.done) for word in words]

    def cancel(self, name):
        return rayrdma.cancel(name)

    def done(self, result):
        self.results.append(type(result).__name__ if isinstance(result, Exception) else result)

    def note(self, word):
        self.notes.append(word)
        return 1 // (word != "bad")

    def nap(self, seconds):
        time.sleep(seconds)
        return self.note(seconds)

    @rayrdma.read
    def read(self):
        return self.notes, self.results


def peers(count, pool, storage=None, **options):
    cls = rayrdma.replicated(**options)(Peer).options(pool=pool)
    if storage is None:
        return [cls.remote() for _ in range(count)]
    return [cls.options(name=f"{pool} {time.monotonic_ns()}", storage_path=storage).remote() for _ in range(count)]


def send_at_once(senders, receivers, method, *words):
    """Make all senders' messages fall due at the same time, and return just before that."""
    due = time.time() + SETUP_S
    for sender, receiver in zip(senders, receivers, strict=True):
        sender.send(receiver, method, *words, at=due)
    time.sleep(due - time.time() - 0.001)


def results(senders, count=1):
    return [wait_for(lambda each=each: each.read()[1][count - 1 :] and each.read()[1], "results") for each in senders]


@pytest.mark.slow
@pytest.mark.parametrize("pool", ["senders", "receivers"])
def test_routes_share_slots(world, pool):
    count = MAX_BATCH_ROUTES + 20
    senders, receivers = peers(count, "senders"), peers(count, pool)
    send_at_once(senders, receivers, "note", "word")
    before = senders[0].status().applied
    time.sleep(2)
    # Served alone, a route takes eight slots of its sender's log here: a timer, a delivery and a callback.
    assert senders[0].status().applied - before < 2 * count
    assert [each.read() for each in senders + receivers] == [([], [1])] * count + [(["word"], [])] * count


@pytest.mark.slow
@pytest.mark.parametrize("stored", ["senders", "receivers", "both"])
def test_routes_share_writes_to_slow_storage(world, tmp_path, stored):
    count, sync_s = 100, 0.05
    senders = peers(count, "senders", None if stored == "receivers" else tmp_path)
    receivers = peers(count, "receivers", None if stored == "senders" else tmp_path)
    send_at_once(senders, receivers, "note", "word")
    world.disk.slow(sync_s)
    time.sleep(count * sync_s * 0.8)
    world.disk.slow(0)
    assert [each.read()[0] for each in receivers] == [["word"]] * count


@pytest.mark.slow
def test_a_route_that_fails_does_not_affect_the_others_of_its_batch(world):
    senders, receivers = peers(24, "senders"), peers(24, "receivers", state_bytes=10_000)
    send_at_once(senders, receivers, "note", "first")
    results(senders)
    receivers[20].stop(delete=True)
    receivers[21].note(bytes(7_000))
    due = time.time() + SETUP_S
    for index, (sender, receiver) in enumerate(zip(senders, receivers, strict=True)):
        sender.send(receiver, "note", {21: bytes(6_000), 22: "bad"}.get(index, "good"), at=due)
    time.sleep(due - time.time() + 2)
    assert [each.read()[1][1:] for each in senders] == [[1]] * 20 + [["ActorStopped"], [], ["ZeroDivisionError"], [1]]
    assert "the state would take" in senders[21].status().messages.receivers[0][2]
    assert [index for index, each in enumerate(senders) if each.status().failures] == [21]


@pytest.mark.slow
def test_a_log_that_is_down_delays_only_its_own_routes(world):
    count = MAX_DELIVERY_THREADS + 8
    senders, down = peers(count, "senders"), peers(count, "down")
    healthy = [*peers(1, "senders"), *peers(1, "healthy")]
    send_at_once(senders + senders[:2], down + healthy, "note", "first")
    time.sleep(2)
    replicas = [world.kernel.processes[replica.pid] for replica in down[0].status().replicas.values()]
    for process in replicas:
        world.kernel.pause(process)
    names = [sender.send(receiver, "note", "second")[0] for sender, receiver in zip(senders, down, strict=True)]
    time.sleep(0.5)
    for receiver in healthy:
        senders[0].send(receiver, "note", "second")
    time.sleep(0.2)
    assert [each.read()[0] for each in healthy] == [["first", "second"]] * 2
    time.sleep(6)
    assert all(sender.status().messages.receivers[0][2] for sender in (senders[0], senders[-1]))
    assert senders[-1].cancel(names[-1])
    (unknown,) = peers(1, "healthy")
    senders[0].send(unknown, "note", "needs a lookup")
    time.sleep(2)
    assert unknown.read()[0] == ["needs a lookup"]
    for process in replicas:
        world.kernel.resume(process)
    time.sleep(15)
    assert [each.read()[0] for each in down] == [["first", "second"]] * (count - 1) + [["first"]]


@pytest.mark.slow
def test_unsent_messages_of_a_batch_can_be_cancelled_after_their_log_has_gone_down(world):
    senders, receivers = peers(20, "senders"), peers(20, "receivers")
    send_at_once(senders, receivers, "note", "first")
    results(senders)
    replicas = [world.kernel.processes[replica.pid] for replica in receivers[0].status().replicas.values()]
    due = time.time() + SETUP_S
    names = [sender.send(to, "nap", 0.05, at=due)[0] for sender, to in zip(senders, receivers, strict=True)]
    time.sleep(due - time.time() + 0.125)
    for process in replicas:
        world.kernel.pause(process)
    time.sleep(6)
    cancelled = [sender.cancel(name) for sender, name in zip(senders, names, strict=True)]
    for process in replicas:
        world.kernel.resume(process)
    time.sleep(15)
    assert 15 < sum(cancelled) < 20
    assert [each.read()[0] for each in receivers] == [["first"] if gone else ["first", 0.05] for gone in cancelled]


@pytest.mark.slow
@pytest.mark.parametrize("pool", ["senders", "receivers"])
def test_slow_messages_block_neither_callers_nor_other_messages_for_long(world, pool):
    count, nap_s = 40, 0.05
    (*senders, quick), (*receivers, neighbour) = peers(count + 1, "senders"), peers(count + 1, pool)
    send_at_once(senders, receivers, "nap", nap_s)
    time.sleep(5 * nap_s)
    began, waits = time.monotonic(), []
    quick.send(neighbour, "note", "quick")
    wait_for(lambda: neighbour.read()[0], "the quick message")
    assert time.monotonic() - began < count * nap_s / 4
    while not all(each.read()[0] for each in receivers):
        began = time.monotonic()
        neighbour.note("call")
        waits.append(time.monotonic() - began)
    assert 0 < max(waits) < 4 * nap_s


@pytest.mark.slow
@pytest.mark.parametrize("pool", ["senders", "receivers"])
@pytest.mark.parametrize("victim", ["sender", "receiver"])
def test_each_route_delivers_once_and_in_order_when_a_leader_dies_during_a_batch(world, pool, victim):
    senders, receivers, naps = peers(30, "senders"), peers(30, pool), [0.001 + n / 1e6 for n in range(8)]
    send_at_once(senders, receivers, "nap", naps[0])  # look up the receivers, so that all routes then start together
    results(senders)
    leader = (senders if victim == "sender" else receivers)[0].status().leader.pid
    send_at_once(senders, receivers, "nap", *naps[1:])
    while len(receivers[0].read()[0]) < 3:
        time.sleep(0.002)
    assert len(receivers[-1].read()[0]) < len(naps)
    world.kernel.kill(world.kernel.processes[leader])
    assert results(senders, len(naps)) == [[1] * len(naps)] * len(senders)
    assert [each.read()[0] for each in receivers] == [naps] * len(senders)


def test_a_poll_does_not_read_the_outboxes_that_have_not_changed(world, monkeypatch):
    *idle, busy = peers(50, "senders")
    for each in idle:
        each.send(None, "note", "later", at=time.time() + 60)
    time.sleep(1)
    reads, read = [], outbox_view._pending_work
    monkeypatch.setattr(outbox_view, "_pending_work", lambda outbox: reads.append(outbox) or read(outbox))
    busy.send(None, "note", "now")
    time.sleep(5)
    assert (busy.read(), 0 < len(reads) < len(idle)) == ((["now"], [1]), True)
    time.sleep(60)
    assert [each.read() for each in idle] == [(["later"], [1])] * len(idle)
