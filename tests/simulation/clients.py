"""Client processes, which use the public API at random and record what they see in the history."""

import asyncio
import contextlib
import random
import re
import time
from functools import partial

import numpy
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.framework.core.executor.coroutines import MAX_TRIAL_TAIL_COMMANDS
from rayrdma.framework.persistence.backups import accept_replay
from rayrdma.framework.primitives import claims
from rayrdma.framework.spec.actor_spec import NotRestored
from tests.simulation.actors import LOGGED_SOURCES, Refused, ledger_class, variant
from tests.simulation.configuration import POOL
from tests.simulation.history import Upgrade, Watch, reports_divergence
from tests.simulation.limits import ARRAY_BYTES, MAX_MEMBER_BYTES, MAX_OUTGROWN_BYTES
from tests.simulation.named_actors import NamedMethods
from tests.simulation.sequences import CallSequence
from tests.simulation.step_actors import AsyncSteps, SyncSteps
from tests.simulation.trouble_actors import Troubles

RETRY_DELAY_S = 0.3
WITNESS_TIMEOUT_S = 2.0
MAY_MOVE = "r"
"""The only pooled ledger that is given a reason to leave its pool, so that transactions remain possible."""


class Interrupt(BaseException):
    """The exception that a signal handler raises in a client's main thread."""


class Client:
    """One process. Subclasses define `step`, which is repeated until the run stops.

    Attributes:
        finished: whether all the client's threads have ended. The process stays alive, and its watches continue.
    """

    def __init__(self, run, name):
        self.run, self.name, self.kernel = run, name, run.world.kernel
        self.configuration, self.history = run.configuration, run.history
        self.features = self.configuration.features
        self.random = random.Random(f"{run.seed} {name}")
        self.process, self.finished = None, False
        self._handles = {}

    def configure(self):
        if self.configuration.stored:
            rayrdma.init(self.run.world.disk.path, flush_seconds=self.configuration.flush_seconds)

    def main(self):
        self.configure()
        self.work()
        claims._wait_for_cleanups()  # as a real process does when it exits
        self.finished = True
        self.run.progress.wake_all()
        self.kernel.wait((), None, "the end of the run")

    def work(self):
        while not self.run.stopping:
            self.step()
            self.think()

    def think(self):
        seconds = self.random.expovariate(1 / self.configuration.think_seconds)
        if self.configuration.dense:
            self.kernel.wait((self.run.prompt,), seconds, "the nemesis")
        else:
            time.sleep(self.random.choice([0.0, 2.0]) * seconds)

    def step(self):
        raise NotImplementedError

    def begin(self, kind, *actors, expected=(), thread=None):
        """Record the start of an operation, which may trigger a fault."""
        thread = f"{self.name}/{thread or self.kernel.current.name}"
        self.run.activity.wake_all()
        return self.history.begin(kind, self.name, thread, actors, (*expected, Interrupt))

    @contextlib.contextmanager
    def operation(self, kind, *actors, **options):
        """Record the ``with`` block as an operation, and suppress its exception."""
        with self.history.completing(self.begin(kind, *actors, **options), (Exception, Interrupt)) as operation:
            yield operation
        if reports_divergence(operation.error) and not kind.startswith("accept"):
            self.accept(actors, operation.error)

    def accept(self, names, error):
        """Do what the error says. A leader was lost before anybody had verified a call, which it never acknowledged."""
        if isinstance(error, NotRestored):
            name = re.search(r"rayrdma accept-replay ([\w.]+)", str(error))[1]
            with self.operation("accept replay", name, expected=(rayrdma.EnvironmentProblem,)):
                accept_replay(self.run.world.disk.path, name)
            return
        for name in names:
            with self.operation("accept state", name):
                rayrdma.accept_state(self._handles.get(name) or rayrdma.get_actor(name))

    def moment(self):
        """Return a delay that is about as long as some phase of a call, or of a failover."""
        return 10 ** self.random.uniform(-5, -0.5)

    @contextlib.contextmanager
    def interruptible(self):
        """Sometimes raise `Interrupt` in the block, as a signal handler would."""
        fiber = self.kernel.current
        if "interrupts" not in self.features or fiber is not self.process.main or self.random.random() < 0.6:
            yield
            return
        delay = min(self.moment(), self.moment())  # most calls take less than a millisecond
        timer = self.kernel.call_later(delay, partial(self.kernel.interrupt, fiber, Interrupt()))
        try:
            yield
        finally:
            timer.cancel()

    def handle(self, name, find=None):
        """Return this process's handle of an actor. The first time, look it up until that succeeds."""
        while name not in self._handles:
            with self.operation("lookup", name) as lookup:
                self._handles.setdefault(name, find() if find else rayrdma.get_actor(name))
            if not lookup.succeeded:
                time.sleep(RETRY_DELAY_S)
        return self._handles[name]

    def semaphore(self):
        permits, lease, pool = self.configuration.permits, self.configuration.lease, self.configuration.primitives_pool
        create = rayrdma.Lock if permits == 1 else partial(rayrdma.Semaphore, permits)
        return self.handle("semaphore", lambda: create(name="semaphore", lease=lease, pool=pool))

    def queue(self):
        return self.handle("queue", lambda: rayrdma.Queue(name="queue", pool=self.configuration.primitives_pool))

    def class_of(self, name, version):
        waits = self.configuration.waits(name)
        mixins = [AsyncSteps if waits else SyncSteps] if self.configuration.has_steps else []
        if waits and self.configuration.has_named_calls:
            mixins.append(NamedMethods)
        if waits and self.configuration.has_troubles:
            mixins.append(Troubles)
        return ledger_class(version, waits, self.configuration.has_workflows, mixins)

    def new_ledger(self, **options):
        cls = self.class_of(options["name"], 0)
        is_atomic = options["name"] in self.configuration.atomic
        return rayrdma.replicated(atomic=is_atomic)(cls).options(**options).remote()


class Founder(Client):
    """Creates the actors that exist from the start."""

    def work(self):
        for name, pool in self.configuration.ledgers:
            self.new_ledger(name=name, pool=pool, verify=name in self.configuration.verified)
        if "leases" in self.features:
            self.semaphore()
        if "queue" in self.features:
            self.queue()
        time.sleep(1.5 * self.configuration.flush_seconds)  # until then, a fault may lose the creations


class Usurper(Client):
    """Takes the initial actors over from another cluster."""

    def work(self):
        for name in self.run.permanent_actors:
            self.handle(name, partial(rayrdma.get_actor, name, take_over=True))


class Witness(Client):
    """Reads a ledger from the node of a leader that is being deposed, which must not reveal its last batch."""

    def work(self):
        for stale in True, False, True:
            name, _ = self.random.choice(self.configuration.ledgers)
            handle, kind = self.handle(name), "stale read" if stale else "read"
            with self.operation(kind, name, expected=(GetTimeoutError,)) as read:
                read.heads[name] = handle.head.options(timeout=WITNESS_TIMEOUT_S, stale=stale)()
            time.sleep(self.moment())


class Caller(Client):
    """Calls the ledgers in every way that the configuration enables, from one or two threads."""

    def work(self):
        self.pools = dict(self.configuration.ledgers)
        actions = {
            "reads": [self.read, self.read],
            "remote": [self.call_in_sequence],
            "async": [self.call_from_tasks],
            "join": [self.join],
            "transactions": [self.transaction, self.transaction, self.nested_call],
            "slow": [self.write_slowly, self.outgrow_pool],
            "awkward": [self.write_awkwardly],
            "messages": [self.send, self.send],
            "timers": [self.start_timer, self.start_timer, self.cancel_timer],
            "upgrades": [self.upgrade],
            "names": [self.create],
            "arrays": [self.write_array, self.write_array],
        }
        self.actions = [self.write] * (1 if self.configuration.dense else 2)
        self.actions += [each for name in self.features for each in actions.get(name, [])]
        if "watches" in self.features:
            self.watch(self.pick())
        if "awkward" in self.features:  # early, so that most snapshots of the run contain those values
            self.call("write", self.pick(), "append_and_keep", 0)
        second = self.kernel.spawn(self.process, super().work, "second") if self.random.random() < 0.5 else None
        super().work()
        if second is not None:
            self.kernel.wait_until(lambda: second.done, second.finished, None, "the second thread")
        for name in self.pools:  # every handle works again after the faults
            while not self.call("write", name, "append", timeout=False).succeeded:
                time.sleep(RETRY_DELAY_S)

    def step(self):
        self.random.choice(self.actions)()

    def pick(self):
        return self.random.choice([*self.pools])

    def pick_movable(self):
        return self.random.choice([name for name, pool in self.pools.items() if pool is None or name == MAY_MOVE])

    def pick_source(self, *names, has_trial=True):
        """Return a source of nondeterminism that is safe in a command to these ledgers, or often none.

        Without ``verify=True``, a method that only followers catch may lose an acknowledged call with its leader.
        """
        # Nor does a call get a trial if its copy would have to replay a long tail first.
        if self.configuration.max_tail > MAX_TRIAL_TAIL_COMMANDS and any(map(self.configuration.waits, names)):
            has_trial = False
        is_verified = any(name in self.configuration.verified for name in names)
        unsafe = () if is_verified else ("undeclared",) if has_trial else ("undeclared", "trial")
        sources = [source for source in self.configuration.sources if source not in unsafe]
        return self.random.choice(sources) if sources and self.random.random() < 0.6 else ""

    def timeout(self):
        """Return a timeout or None, and the exceptions that a call with it may raise."""
        if "timeouts" in self.features and self.random.random() < 0.5:
            return self.moment(), (GetTimeoutError,)
        return None, ()

    def call(self, kind, name, method, *args, timeout=True):
        """Make a blocking call to a method that takes the operation's id and returns the ledger's head."""
        handle, (seconds, expected) = self.handle(name), self.timeout() if timeout else (None, ())
        with self.operation(kind, name, expected=expected) as operation, self.interruptible():
            try:
                operation.heads[name] = getattr(handle, method).options(timeout=seconds)(operation.id, *args)
            except Refused as refusal:
                if name in self.configuration.atomic:
                    operation.expected += (Refused,)
                    raise
                operation.heads[name] = refusal.head
        return operation

    def write(self, name=None):
        name = name or self.pick()
        self.call("write", name, variant("append", self.pick_source(name)))

    def write_slowly(self):
        if self.configuration.dense or self.random.random() < 0.3:
            self.call("write", self.pick_movable(), "append_slowly", self.random.choice([0.05, 0.15, 0.6]))

    def outgrow_pool(self):
        if self.configuration.dense or self.random.random() < 0.3:
            growth = [("append_and_keep", size + 1) for size in (MAX_MEMBER_BYTES, MAX_OUTGROWN_BYTES)]
            call = self.random.choice([*growth, ("append", bytes(MAX_OUTGROWN_BYTES))])
            self.call("write", self.pick_movable(), *call)

    def write_awkwardly(self):
        name, size = self.pick(), self.random.choice([0, 0, 3_000, 100_000])
        raising = variant("append_and_raise", self.pick_source(name))
        self.call("write", name, *self.random.choice([(raising,), ("append_and_keep", size), ("append", bytes(size))]))

    def write_array(self):
        value = self.random.randrange(20)  # few values, so that a blob returns while it is being deleted
        self.call("write", self.pick(), "append_array", value, numpy.full(ARRAY_BYTES // 8, value))

    def read(self, name=None):
        name, stale, (seconds, expected) = name or self.pick(), self.random.random() < 0.25, self.timeout()
        handle = self.handle(name)
        with self.operation("stale read" if stale else "read", name, expected=expected) as read, self.interruptible():
            read.heads[name] = handle.head.options(timeout=seconds, stale=stale)()

    def call_in_sequence(self):
        CallSequence(self).run()

    def call_from_tasks(self):
        name, first = self.pick(), len(self.history.operations)
        handle = self.handle(name)

        async def calls(thread):
            for kind in self.random.choices(["write", "write", "read"], k=2):
                seconds, expected = self.timeout()
                method = (handle.head if kind == "read" else handle.append).options(timeout=seconds)
                operation = self.begin(kind, name, expected=(*expected, asyncio.CancelledError), thread=thread)
                with self.history.completing(operation, (Exception, asyncio.CancelledError)):
                    operation.heads[name] = await method.call_async(*[operation.id] * (kind == "write"))

        async def run_tasks():
            names = [f"task {first}.{self.kernel.current.name}.{n}" for n in range(self.random.randint(1, 3))]
            tasks = [asyncio.create_task(calls(thread)) for thread in names]
            if self.random.random() < 0.5:
                await asyncio.sleep(self.moment())
                tasks[0].cancel()
            await asyncio.wait(tasks)

        asyncio.run(run_tasks())

    def join(self):
        name, leads = self.pick_movable(), self.random.random() < 0.5
        handle, thread = self.handle(name), f"joined {len(self.history.operations)}"
        with self.operation("join", name, expected=(rayrdma.EnvironmentProblem,)) as join:  # as on another node
            join.value = leads
            joined = handle.join(leads=leads)
        if not join.succeeded:
            return
        with joined:
            for kind in self.random.choices(["write", "read"], k=4):
                with self.operation(kind, name, thread=thread) as operation, self.interruptible():
                    call = joined.head if kind == "read" else partial(joined.append_slowly, operation.id, 0.001)
                    operation.heads[name] = call()
                time.sleep(self.moment())

    def pick_pooled(self, count):
        return self.random.sample([name for name, _ in self.configuration.ledgers if self.pools[name]], count)

    def transaction(self):
        names, (seconds, expected) = self.pick_pooled(self.random.randint(2, 3)), self.timeout()
        source = self.pick_source(*names, has_trial=False)
        # A finding covers all methods of a transaction, so only a source that causes none is mixed with plain calls.
        first = "" if source in (*LOGGED_SOURCES, "declared") else source
        methods = [
            getattr(self.handle(name), variant("append", source if n else first)) for n, name in enumerate(names)
        ]
        if self.random.random() < 0.2:
            methods[-1] = getattr(self.handle(names[-1]), variant("append_and_raise", source))
            expected = *expected, Refused
        with self.operation("transaction", *names, expected=expected) as operation, self.interruptible():
            heads = rayrdma.transaction(*((method, operation.id) for method in methods), timeout=seconds)
            operation.heads = dict(zip(names, heads, strict=True))

    def nested_call(self):
        names = self.pick_pooled(2)
        (outer, inner), source = map(self.handle, names), self.pick_source(*names, has_trial=False)
        with self.operation("nested call", *names) as operation, self.interruptible():
            operation.heads = dict(zip(names, outer.append_to_both(operation.id, inner, source), strict=True))

    def send(self):
        sender, receiver = self.pick(), self.pick()
        handle = self.handle(receiver) if self.random.random() < 0.7 else None
        for _ in range(self.random.randint(1, 3)):
            method = variant("send", self.pick_source(sender))
            self.call("send", sender, method, receiver, handle, self.pick_source(receiver))

    def start_timer(self):
        if self.random.random() < 0.25:
            self.call("repeat", self.pick(), "repeat", self.random.choice([0.02, 0.5]))
            return
        name, after = self.pick(), self.random.choice([0.0, 0.05, 0.5, 2.0])
        if source := self.pick_source(name):
            self.call("schedule", name, "schedule_ring", after, source)
        else:
            self.call("schedule", name, "schedule", after, self.random.randint(1, 3))

    def cancel_timer(self):
        self.call("cancel", self.pick(), "cancel_latest")

    def watch(self, name):
        handle, watch = self.handle(name), Watch(self.name, name)
        with self.operation("watch", name):
            handle.head.on_change(watch.heads.append)
            self.history.watches.append(watch)
            watch.baseline = handle.head()

    def upgrade(self, name=None):
        name = name or self.pick()
        if name in self.run.upgrading:
            return
        self.run.upgrading.add(name)  # stays set after an unknown outcome, because that upgrade may still happen
        handle = self.handle(name)
        refusal = (rayrdma.UsageError,) if "timers" in self.features or self.configuration.waits(name) else ()
        with self.operation("upgrade", name, expected=refusal) as upgrade:
            old = handle.class_version()
            plan = upgrade.value = Upgrade(old, old + self.random.randint(1, 2), self.random.random() < 0.6)
            options = {"let_finish": True} if plan.lets_finish else {}
            edits_endless_task = plan.is_edit and self.configuration.waits(name) and self.configuration.has_workflows
            if plan.lets_finish and edits_endless_task:
                options["restart"] = ["_open_periodically"]
            handle.upgrade(self.class_of(name, plan.wanted), **options)
            plan.running = handle.class_version()
        if upgrade.succeeded or upgrade.value is None or isinstance(upgrade.error, refusal):
            self.run.upgrading.remove(name)

    def create(self):
        """Compete with the other callers for a name, in a pool or outside it, and then use that ledger too."""
        last_number = 2 if self.configuration.is_single_node else 0  # a log on several nodes costs much CPU time
        name, exclusive = f"n{min(self.run.contested, last_number)}", self.random.random() < 0.5
        pool = self.random.choice([POOL, POOL, "another", None])
        kind, expected = ("create", (ValueError,)) if exclusive else ("get or create", ())
        with self.operation(kind, name, expected=expected) as creation:
            self._handles[name] = handle = self.new_ledger(name=name, pool=pool, get_if_exists=not exclusive)
            ref = handle._info
            creation.value = ref.spec.origin, ref.log is ref  # the actor's id, and whether it is stand-alone
        if creation.succeeded:
            self.run.contested += name not in self.run.created
            self.run.created[name] = None
            self.call("write", name, "append")


class Streamer(Caller):
    """Makes only sequences of calls, so that most faults strike while a backlog of ``.remote()`` calls is in flight."""

    def step(self):
        self.call_in_sequence()
