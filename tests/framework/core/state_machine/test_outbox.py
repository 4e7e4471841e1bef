"""Messages under any schedule: concurrent dispatchers, deaths, cancellations, restores, and recreated actors."""

import random
from collections import Counter, defaultdict
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from rayrdma.framework.core.state_machine import delivery_attempt, inbox, outbox, outbox_records
from rayrdma.laboratory.mutants.diff import read_patches
from tests.merged_modules import merged, merged_mutant
from tests.schedules import schedules

MODULES = outbox_records, delivery_attempt, inbox, outbox
REAL = merged(MODULES)
NAMES, GONE = "ab", b"gone"


class Object:
    """One object through all its clusters. Clocks of objects have nothing to do with each other."""

    def __init__(self, world, name):
        self.world, self.module, self.name, self.origin = world, world.module, name, str(next(world.numbers))
        self.mail, self.time = self.module.Outbox(), world.rng.randrange(10**6)
        self.sent, self.done, self.heard, self.cancelled = [], [], [], []
        self.store()

    def store(self):
        self.stored = self.mail.snapshot(), len(self.sent), len(self.done), len(self.heard), len(self.cancelled)

    def restore(self):
        """The cluster is lost, with what was not stored yet."""
        snapshot, sent, done, heard, cancelled = self.stored
        self.mail = self.module.Outbox(snapshot)
        del self.sent[sent:], self.done[done:], self.heard[heard:], self.cancelled[cancelled:]

    def cancel(self):
        """Cancel one of the latest messages, whatever has become of it."""
        if self.sent:
            timer, _ = self.world.rng.choice(self.sent[-4:])
            outgoing = []
            if self.mail.cancel(timer.name, outgoing):
                self.cancelled.append(timer.message.arguments)
            self.mail.post(outgoing, self.time)

    def call(self, message):
        if message.method == "hear":
            self.heard.append((message.arguments, message.answer))
        else:
            self.done.append(message.arguments)
        if self.world.rng.random() < self.world.cancels / 10:
            self.cancel()
        return self.module.Receipt(message.number, b"to " + message.arguments)


class World:
    """Each command of a dispatcher is a turn. ``flushes`` says after which ones an object is stored (M4)."""

    def __init__(self, seed, module=REAL, flushes=("Collect", "Receive")):
        self.rng, self.module, self.flushes, self.numbers = random.Random(seed), module, flushes, count()
        self.cancels = self.rng.choice([0, 3])
        self.living = {name: Object(self, name) for name in NAMES}
        self.objects = [*self.living.values()]
        self.dispatchers = []

    def origin(self, one):
        return one.origin

    def send(self, sender):
        rng, module, word = self.rng, self.module, b"%d" % next(self.numbers)
        to = rng.choice(self.objects[-3:])
        receiver = rng.choice([module.ITSELF, module.Receiver(to.name), *[module.Receiver(to.name, to.origin)] * 2])
        message = module.Message(rng.choice("xxy"), word, rng.choice([None, ("hear", word)]))
        timer = module.Timer(word.decode(), sender.time + rng.choice([0, 0, 500, 5_000]), 0, receiver, message)
        sender.sent.append((timer, timer.due == sender.time))
        sender.mail.post([timer], sender.time)

    def begin(self, sender, receiver):
        limits = self.rng.choice([None, {}, {"x": 2}])
        steps = self.module.attempt_commands(self.origin(sender), receiver, 1 + next(self.numbers), limits)
        self.dispatchers.append((steps, sender, receiver, next(steps)))

    def step(self, dies=False, refused=False):
        module = self.module
        steps, sender, receiver, command = self.dispatchers.pop(self.rng.randrange(len(self.dispatchers)))
        asked = sender if isinstance(command, module.Collect) else self.living.get(receiver.name, sender)
        gone = receiver.origin and self.origin(receiver) != self.origin(asked)
        if isinstance(command, module.Collect):
            answer = sender.mail.collect(command, sender.time)
        elif isinstance(command, module.Forget):
            answer = None if gone else asked.mail.forget(command)
        elif refused:
            answer = module.Outcome((), last=True)
        elif gone:
            answer = module.Outcome([module.Receipt(message.number, GONE) for message in command.messages])
        else:
            answer = module.Outcome(asked.mail.receive(command, asked.call), last=self.rng.random() < 0.2)
        if not dies:
            if type(command).__name__ in self.flushes:
                asked.store()
            with suppress(StopIteration):
                self.dispatchers.append((steps, sender, receiver, steps.send(answer)))

    def run(self):
        rng = self.rng
        events = ["send", "begin", "step", "tick", "cancel", "die", "refuse", "store", "restore", "anew"]
        weights = [5, 4, 14, 2, self.cancels, *(rng.choice([0, 0.5, 2]) for _ in range(5))]
        for event in rng.choices(events, weights, k=80):
            one = self.living[rng.choice(NAMES)]
            if event == "send":
                self.send(one)
            elif event == "begin" and one.mail.due:
                self.begin(one, rng.choice([*one.mail.due]))
            elif event in ("step", "die", "refuse") and self.dispatchers:
                self.step(event == "die", event == "refuse")
            elif event == "tick":
                one.time += rng.randrange(3_000)
                one.mail.fire_due_timers(one.time)
            elif event in ("cancel", "store", "restore"):
                getattr(one, event)()
            elif event == "anew":
                self.living[one.name] = Object(self, one.name)
                self.objects.append(self.living[one.name])
        for one in self.living.values():
            one.mail.fire_due_timers(one.time + 5_000)
            while one.mail.due:
                self.begin(one, next(iter(one.mail.due)))
                while self.dispatchers:
                    self.step()
            assert not one.mail.pending_count
        self.check()

    def check(self):
        doers = defaultdict(list)
        for one in self.objects:
            assert len(set(one.done)) == len(one.done), "Q1: a message was carried out twice"
            for word in one.done:
                doers[word].append(one)
        sent = {timer.message.arguments for one in self.objects for timer, _ in one.sent}
        assert sent >= doers.keys(), "Q1: a message was carried out that its sender never sent"
        for sender in self.living.values():
            places, heard = {}, Counter(sender.heard)
            for timer, at_once in sender.sent:
                word, to = timer.message.arguments, timer.receiver
                gone = to.origin and to.origin != self.living[to.name].origin
                if word in sender.cancelled:
                    assert not doers[word], "Q4: a message was executed although its cancellation succeeded"
                    assert sender.cancelled.count(word) == 1, "Q4: a message was cancelled twice"
                    assert word not in dict(sender.heard), "Q4: the callback of a cancelled message was called"
                    continue
                assert doers[word] or gone, "Q2: a message is lost"
                answers = heard[word, b"to " + word] + (heard[word, GONE] if gone else 0)
                assert answers == bool(timer.message.then), f"Q3: an answer was heard {answers} times"
                for doer in doers[word]:
                    assert to.origin in ("", doer.origin), "Q1: another object got the message"
                    if at_once:
                        before, places[to, doer] = places.get((to, doer), -1), doer.done.index(word)
                        assert before < places[to, doer], "Q1: a message has overtaken another one"


class WorldOfNames(World):
    def origin(self, one):
        return one.name


def test_each_message_is_carried_out_once_and_in_order():
    for seed in schedules(1_000):
        World(seed).run()


@pytest.mark.parametrize("sends_again", [False, True])
def test_a_recreated_receiver_executes_a_late_duplicate_only_once(sends_again):
    world, receiver = World(0), REAL.Receiver("a")
    sender, world.cancels = world.living["b"], 0

    def send(word):
        sender.mail.post([REAL.Timer(word, 0, 0, receiver, REAL.Message("x", word.encode()))], sender.time)

    def advance(dispatchers, steps):
        world.dispatchers = dispatchers
        for _ in range(steps):
            if dispatchers:
                world.step()
        return dispatchers

    def begin():
        world.dispatchers = []
        world.begin(sender, receiver)
        return advance(world.dispatchers, 1)

    send("first")
    first, second, third = begin(), begin(), begin()
    advance(third, 1)
    recreated = world.living["a"] = Object(world, "a")
    advance(first, 9)
    advance(third, 9)
    if sends_again:
        send("second")
        advance(begin(), 9)
    advance(second, 9)
    assert recreated.done == [b"first", b"second"][: 1 + sends_again]


class CalmWorld(World):
    """Short-lived senders and one receiver. Nothing fails."""

    def deliver(self, stored=False):
        sender, receiver = Object(self, "sender"), self.module.Receiver("a")
        for name in "xy":
            sender.mail.post([self.module.Timer(name, 0, 0, receiver, self.module.Message(name, b""))], sender.time)
        backup = sender.mail.snapshot()
        self.drain(sender, stored)
        return sender, backup

    def drain(self, sender, stored):
        while sender.mail.due:
            steps = self.module.attempt_commands(sender.origin, receiver := self.module.Receiver("a"), 1, {}, stored)
            self.dispatchers.append((steps, sender, receiver, next(steps)))
            while self.dispatchers:
                self.step()

    def run(self):
        for _ in range(3):
            self.deliver()
        assert len(self.living["a"].done) == 6
        assert not self.living["a"].mail.snapshot(), "Q5: a receiver remembers its senders"


def test_a_receiver_forgets_senders_whose_messages_are_settled():
    for seed in schedules(20):
        CalmWorld(seed).run()


def test_a_receiver_remembers_the_latest_stored_senders_for_their_backups(monkeypatch):
    monkeypatch.setattr(inbox, "MAX_IDLE_SENDERS", 5)
    world = CalmWorld(0)
    receiver, senders = world.living["a"], [world.deliver(stored=True) for _ in range(50)]
    receiver.store()
    receiver.restore()
    assert receiver.mail.snapshot().count(b" to a ") == 2 * 5
    for sender, backup in senders[-5:]:
        sender.mail = outbox.Outbox(backup)
        world.drain(sender, stored=True)
    assert len(receiver.done) == 100


def attack(world=World, **options):
    for seed in range(5_000):
        world(seed, **options).run()


@pytest.mark.sampled
@pytest.mark.parametrize("mistake", read_patches(Path(__file__).with_name("outbox.diff")), ids=lambda each: each.name)
def test_a_mistake_is_caught(mistake):
    module = merged_mutant(MODULES, mistake.name, mistake.edits)
    module.Outbox._assert_invariants = lambda *_: None  # the world's own checks must find the broken claim
    with pytest.raises(AssertionError, match=mistake.told_by):
        attack(CalmWorld if mistake.told_by == "Q5" else World, module=module)


@pytest.mark.parametrize("wrong", [{"world": WorldOfNames}, {"flushes": ["Collect"]}, {"flushes": ["Receive"]}])
def test_dispatchers_need_origins_and_stored_answers(wrong):
    with pytest.raises(AssertionError, match=r"^Q"):
        attack(**wrong)
