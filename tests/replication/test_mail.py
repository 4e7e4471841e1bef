"""Messages under any schedule: couriers side by side, deaths anywhere, restores, and objects that are made anew."""

import random
from collections import Counter, defaultdict
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from rayrdma.mutants.diff import read_patches
from rayrdma.mutants.mutant import mutate
from rayrdma.replication import mail
from tests.schedules import schedules

NAMES, GONE = "ab", b"gone"


class Object:
    """One object through all its clusters. Clocks of objects have nothing to do with each other."""

    def __init__(self, world, name):
        self.module, self.name, self.origin = world.module, name, str(next(world.numbers))
        self.mail, self.time = self.module.Mail(), world.rng.randrange(10**6)
        self.sent, self.done, self.heard = [], [], []
        self.store()

    def store(self):
        self.stored = self.mail.snapshot(), len(self.sent), len(self.done), len(self.heard)

    def restore(self):
        """The cluster is lost, with what was not stored yet."""
        snapshot, sent, done, heard = self.stored
        self.mail = self.module.Mail(snapshot)
        del self.sent[sent:], self.done[done:], self.heard[heard:]

    def call(self, message):
        if message.method == "hear":
            self.heard.append((message.arguments, message.answer))
        else:
            self.done.append(message.arguments)
        return self.module.Receipt(message.number, b"to " + message.arguments)


class World:
    """Each command of a courier is a turn. ``flushes`` says after which ones an object is stored (M4)."""

    def __init__(self, seed, module=mail, flushes=("Collect", "Receive")):
        self.rng, self.module, self.flushes, self.numbers = random.Random(seed), module, flushes, count()
        self.living = {name: Object(self, name) for name in NAMES}
        self.objects = [*self.living.values()]
        self.couriers = []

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
        steps = self.module.carry(self.origin(sender), receiver)
        self.couriers.append((steps, sender, receiver, next(steps)))

    def step(self, dies=False):
        steps, sender, receiver, command = self.couriers.pop(self.rng.randrange(len(self.couriers)))
        if isinstance(command, self.module.Collect):
            asked, answer = sender, sender.mail.collect(command, sender.time)
        else:
            asked = self.living.get(receiver.name, sender)
            if receiver.origin and self.origin(receiver) != self.origin(asked):
                answer = [self.module.Receipt(message.number, GONE) for message in command.messages]
            else:
                answer = asked.mail.receive(command, asked.call)
        if not dies:
            if type(command).__name__ in self.flushes:
                asked.store()
            if answer:
                self.couriers.append((steps, sender, receiver, steps.send(answer)))

    def run(self):
        rng = self.rng
        weights = [5, 4, 10, 2, *(rng.choice([0, 0.5, 2]) for _ in range(4))]
        for event in rng.choices(["send", "begin", "step", "tick", "die", "store", "restore", "anew"], weights, k=60):
            one = self.living[rng.choice(NAMES)]
            if event == "send":
                self.send(one)
            elif event == "begin" and one.mail.due:
                self.begin(one, rng.choice([*one.mail.due]))
            elif event in ("step", "die") and self.couriers:
                self.step(event == "die")
            elif event == "tick":
                one.time += rng.randrange(3_000)
                one.mail.fall_due(one.time)
            elif event in ("store", "restore"):
                getattr(one, event)()
            elif event == "anew":
                self.living[one.name] = Object(self, one.name)
                self.objects.append(self.living[one.name])
        for one in self.living.values():
            one.mail.fall_due(one.time + 5_000)
            while one.mail.due:
                self.begin(one, next(iter(one.mail.due)))
                while self.couriers:
                    self.step()
            assert not one.mail.waiting
        self.check()

    def check(self):
        doers = defaultdict(list)
        for one in self.objects:
            assert len(set(one.done)) == len(one.done), "E1: a message was carried out twice"
            for word in one.done:
                doers[word].append(one)
        sent = {timer.message.arguments for one in self.objects for timer, _ in one.sent}
        assert sent >= doers.keys(), "E1: a message was carried out that its sender never sent"
        for sender in self.living.values():
            places, heard = {}, Counter(sender.heard)
            for timer, at_once in sender.sent:
                word, to = timer.message.arguments, timer.receiver
                gone = to.origin and to.origin != self.living[to.name].origin
                assert doers[word] or gone, "E2: a message is lost"
                answers = heard[word, b"to " + word] + (heard[word, GONE] if gone else 0)
                assert answers == bool(timer.message.then), f"E3: an answer was heard {answers} times"
                for doer in doers[word]:
                    assert to.origin in ("", doer.origin), "E1: another object got the message"
                    if at_once:
                        before, places[to, doer] = places.get((to, doer), -1), doer.done.index(word)
                        assert before < places[to, doer], "E1: a message has overtaken another one"


class WorldOfNames(World):
    def origin(self, one):
        return one.name


def test_each_message_is_carried_out_once_and_in_order():
    for seed in schedules(1_000):
        World(seed).run()


def attack(world=World, **options):
    for seed in range(5_000):
        world(seed, **options).run()


@pytest.mark.parametrize("mistake", read_patches(Path(__file__).with_name("mail.diff")), ids=lambda each: each.name)
def test_a_mistake_is_caught(mistake):
    with pytest.raises(AssertionError, match=mistake.told_by):
        attack(module=SimpleNamespace(**mutate(mail, mistake.name, mistake.edits, {})))


@pytest.mark.parametrize("wrong", [{"world": WorldOfNames}, {"flushes": ["Collect"]}, {"flushes": ["Receive"]}])
def test_couriers_need_origins_and_stored_answers(wrong):
    with pytest.raises(AssertionError, match=r"^E"):
        attack(**wrong)
