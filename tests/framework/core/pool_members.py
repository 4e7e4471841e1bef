"""A pool or a stand-alone actor without processes: a leader's sessions, and commands for them."""

from __future__ import annotations

from itertools import count

import cloudpickle

from rayrdma.framework.core.consensus.entries import Batch, Command, MemorySet, Open
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.executor.factory import NO_HOST, create_sessions
from rayrdma.framework.core.pools.member_record import MemberRecord, PooledClass, pooled_class_key
from rayrdma.framework.core.pools.pool_machine import CREATE_MEMBER, Pool
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.serde.instance import pack_state
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.methods import READ_ONLY_MARKER
from rayrdma.model.regions import ENCODE

SECOND, ROOMY = 10**9, 1 << 40
_origins = count(1)


def pooled(kind, ready_made=False):
    methods = {
        name: getattr(getattr(kind, name), READ_ONLY_MARKER, False) for name in dir(kind) if not name.startswith("_")
    }
    return ENCODE(PooledClass(cloudpickle.dumps(kind), kind.__name__, methods, ready_made))


def making(value, name="", ready_made=False, atomic=False, state_bytes=ROOMY, ttl=0.0):
    """The origin of a new member, and the arguments of the command that makes it."""
    origin, kind = f"{next(_origins):016x}", pooled(type(value), ready_made)
    known = (
        name or origin,
        origin,
        type(value).__name__,
        "",
        atomic,
        state_bytes,
        ttl,
        pooled_class_key(kind),
        not ready_made,
    )
    return origin, (ENCODE(MemberRecord(*known, pack_state(value))), kind)


def replica(load=lambda code, alone: cloudpickle.loads(code), **options):
    return create_sessions(
        Pool(load, lambda: False, **options), 9, MemorySet(0, (0,)), cache_bytes=1 << 20, eviction_slots=1 << 20
    )


class Led:
    """The replica that leads, with one caller.

    Attributes:
        log: the batches so far.
        most: the bytes that the pool may take.
    """

    replica = staticmethod(replica)

    def __init__(self, **options):
        self.sessions, self.log, self.time, self.most, self.number = self.replica(**options), [], SECOND, ROOMY, 0
        self.pool = self.sessions.machine
        self.sessions.current_moment = lambda: Moment(self.time, 0, self.sessions.outages)
        self.session = self.decide(Open("caller"))[0].session

    def decide(self, *requests):
        slot = len(self.log) + 1
        batch, answers = self.sessions.prepare(slot, Batch(self.time, 0, requests, 0, self.sessions.key), self.most)
        self.log.append(batch)
        return self.sessions.apply(slot, batch) if answers is None else answers

    def command(self, method, *args):
        self.number += 1
        return Command(self.session, self.number, self.number, method, pack(args))

    def ask(self, method, *args):
        return unpack(self.decide(self.command(method, *args))[0])

    def call(self, origin, method, *args):
        return self.ask(f"{method}@{origin}", *args)

    def read(self, origin, method, *args):
        return unpack(self.sessions.read(f"{method}@{origin}", pack(args)))

    def make(self, value, **options):
        origin, arguments = making(value, **options)
        self.ask(CREATE_MEMBER, *arguments)
        return origin

    def follower(self, **options):
        """A replica that has carried out the log so far."""
        sessions = self.replica(**options)
        for slot, batch in enumerate(self.log, 1):
            sessions.apply(slot, batch)
        return sessions


class LedActor(Led):
    """The leader of a stand-alone actor. ``new_value`` returns the initial instance of each replica."""

    def __init__(self, new_value, **options):
        self.new_value = new_value
        super().__init__(**options)
        self.machine = self.sessions.machine

    def replica(self, host=NO_HOST, kind=ActorMachine):
        return create_sessions(kind(self.new_value()), 9, MemorySet(0, (0,)), 1 << 20, 1 << 20, host)
