"""Two pipelines of one process call the real session table, over connections that fail as a seed decides."""

import random
from collections import deque
from itertools import count

import pytest

from rayrdma.framework.core.client import pipeline
from rayrdma.framework.core.client.failover import Failover
from rayrdma.framework.core.client.pipeline import Call, Pipeline
from rayrdma.framework.core.client.session import AbandonedCommands, Session
from rayrdma.framework.core.consensus.entries import Batch, Command, MemorySet, Open
from rayrdma.framework.core.consensus.interface import StateMachine
from rayrdma.framework.core.consensus.serving import ReadCall, Redirect, Response
from rayrdma.framework.core.consensus.sessions import AskAgain, RequestRefused, Sessions
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.model.errors import UsageError

SEEDS = range(300)


class Recorder(StateMachine):
    snapshot = restore = digest = None

    def __init__(self):
        self.executed, self.seen = [], []  # `seen` has what each execution of a read has found

    def call(self, method, arguments, moment):
        if method == "add":
            self.executed.append(int(arguments))
        elif method == "get":
            self.seen.append(self.executed.copy())
            return b"%s %d" % (arguments, len(self.seen) - 1)
        return arguments


class Client:
    """A pipeline with its connection."""

    def __init__(self, abandoned, nonces):
        self.core = Pipeline(Failover(0), Session(), abandoned, count(1), nonces.__next__)
        self.requests, self.replies = deque(), deque()


class Run:
    def __init__(self, seed):
        self.random, self.machine, self.abandoned = random.Random(seed), Recorder(), AbandonedCommands()
        self.log = Sessions(self.machine, 3, MemorySet(0, (0,)), 1 << 20, 1 << 20)
        self.slots, self.nonces = count(1), count()
        self.clients = [Client(self.abandoned, self.nonces) for _ in range(2)]
        self.calls, self.outcomes = [], {}
        self.delayed = []  # the requests of closed connections, which may reach the log at any time
        self.given_up = {}  # by call: the first call that was submitted after its caller stopped waiting

    def submit(self, client):
        def on_response(outcome):
            assert name not in self.outcomes
            self.outcomes[name] = outcome
            if isinstance(outcome, OSError):
                self.given_up.setdefault(name, len(self.calls))

        name, draw = len(self.calls), self.random.random()
        read, event = ReadCall("get", b"%d" % name) if draw < 0.2 else None, WaitCall("get", b"", b"")
        call = Call(read=read) if read else Call("add", b"%d" % name, event=event if draw > 0.9 else None)
        call.on_response = on_response
        self.calls.append((client, call))
        client.core.submit(call, 0.0)

    def apply(self, request):
        if isinstance(request, ReadCall):
            return self.machine.call(request.method, request.arguments, None)
        if isinstance(request, WaitCall):
            return None if self.random.random() < 0.5 else self.apply(request.command)
        if isinstance(request, Command) and request.method == "add" and int(request.arguments) % 13 == 12:
            return RequestRefused("too large")
        return self.log.apply(next(self.slots), Batch(0, 0, (request,)))[0]

    def reconnect(self, client):
        self.delayed += client.requests
        client.requests.clear()
        client.replies.clear()
        client.core.on_connect(0.0)

    def deliver(self, client):
        if client.core.is_active:
            client.core.flush(lambda message: self.random.random() < 0.9 and not client.requests.append(message))
        if client.requests and self.random.random() < 0.7:
            message = client.requests.popleft()
            answer = self.apply(message.request)
            is_early = isinstance(answer, AskAgain)
            client.replies.append(Redirect(message.number, 0, True) if is_early else Response(message.number, answer))
        if client.replies and self.random.random() < 0.7 and client.core.on_reply(client.replies.popleft(), 0.0):
            self.reconnect(client)

    def inject_fault(self, client):
        fault, name = self.random.randrange(7), self.random.randrange(max(0, len(self.calls) - 4), len(self.calls))
        owner, call = self.calls[name]
        if fault == 0:
            self.reconnect(client)
        elif fault == 1 and self.delayed:
            self.apply(self.delayed.pop(self.random.randrange(len(self.delayed))).request)
        elif fault == 2 and name not in self.outcomes:
            owner.core.abandon(call)
            self.given_up.setdefault(name, len(self.calls))
        elif fault == 3 and owner.core.stop_waiting(call, 0.0):
            self.reconnect(owner)
        elif fault == 4 and self.random.random() < 0.3:
            client.core.fail_all(OSError("no replica"))
            self.reconnect(client)
        elif fault == 5:
            self.apply(Open(next(self.nonces)))  # evicts the least recently used session

    def run(self):
        self.submit(self.clients[0])
        for _ in range(200):
            step = self.random.choices((self.submit, self.deliver, self.inject_fault), (1, 6, 1))[0]
            step(self.random.choice(self.clients))
        for _ in range(5000):
            if not any(client.core.is_active for client in self.clients):
                break
            self.deliver(self.random.choice(self.clients))
        for message in self.delayed:
            self.apply(message.request)
        self.abandoned.clear()

    def check(self):
        executed = self.machine.executed
        assert len(executed) == len(set(executed)), "a command was executed twice"
        for name, (_, call) in enumerate(self.calls):
            assert call.is_abandoned or name in self.outcomes, "a call never completed"
            assert not isinstance(self.outcomes.get(name), UsageError), "a refusal failed another call"
            if isinstance(outcome := self.outcomes.get(name), bytes) and not call.is_abandoned:
                assert outcome.split()[0] == b"%d" % name
                if call.method == "add":
                    assert name in executed, "an acknowledged command was lost"
                else:
                    self.check_read(name, self.machine.seen[int(outcome.split()[1])])
        for position, name in enumerate(executed):
            for earlier in executed[:position]:
                assert earlier < self.given_up.get(name, len(self.calls)), "an abandoned command was overtaken"
                assert earlier < name or self.calls[earlier][0] is not self.calls[name][0], "commands were reordered"

    def check_read(self, name, seen):
        for command in self.machine.executed:
            if self.calls[command][0] is self.calls[name][0] and command not in self.given_up:
                assert (command in seen) == (command < name), "a read was reordered"


def run_all_seeds():
    for seed in SEEDS:
        run = Run(seed)
        run.run()
        try:
            run.check()
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


def test_calls_complete_and_execute_once_and_in_order():
    run_all_seeds()


@pytest.mark.parametrize("occurs", [False, True])
def test_an_unattached_command_is_numbered_only_after_its_event_or_deadline(occurs):
    session, event = Session(), WaitCall("get", b"", b"")
    session.open(7)
    core = Pipeline(Failover(0), session, AbandonedCommands(), count(1), str)
    core.submit(call := Call("add", b"1", event=event, attaches=False), 0.0)
    core.on_reply(Response(core.next_attempt().number, None), 0.0)  # the long poll expires
    assert (core.oldest, call.issued) == (event, [])
    if occurs:
        core.on_reply(Response(core.next_attempt().number, b"changed"), 0.0)
    assert core.stop_waiting(call, 0.0) != occurs
    assert [core.oldest] == call.issued == [Command(7, 1, 1, "add", b"1")]


def resubmit_blindly(session, command, response, repeated, on_response=Session.on_response):
    return on_response(session, command, response, False)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("owner", "name", "mutant", "violation"),
    [
        (AbandonedCommands, "add", lambda self, command: None, "overtaken"),
        (Session, "on_response", resubmit_blindly, "twice"),
        (pipeline, "noop_for", lambda command: command, "refusal"),
        (Call, "is_ordered_read", False, "read was reordered"),
    ],
)
def test_mutants_are_caught(owner, name, mutant, violation, monkeypatch):
    monkeypatch.setattr(owner, name, mutant)
    with pytest.raises(AssertionError, match=violation):
        run_all_seeds()
