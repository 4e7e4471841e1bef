"""Each kind of effect and nondeterminism is right or refused, on the simulated world.

Every case has an actor of its own, because a call that is replicated by state would repair what another kind broke.
"""

import functools
import time

import pytest

import rayrdma
from tests.framework.corpus.clients import AsyncClients, Clients
from tests.framework.corpus.effects import AsyncEffects, Effects
from tests.framework.corpus.subject import kinds_of
from tests.framework.corpus.trial import WARM_UP_CALLS, Trial, create, sink_of
from tests.framework.corpus.values import AsyncInvisible, AsyncValues, Invisible, Values
from tests.simulated import restart_cluster

pytestmark = pytest.mark.world

ASYNC_CLASSES = {Effects: AsyncEffects, Clients: AsyncClients, Values: AsyncValues, Invisible: AsyncInvisible}
CLASSES = {kind: cls for cls in (*ASYNC_CLASSES, AsyncClients) for kind in kinds_of(cls)}
DEF_KINDS = [kind for kind, cls in CLASSES.items() if cls is not AsyncClients]
FEW_KINDS = [
    *("http_requests_session", "postgres_insert", "file_ctypes", "file_older_executor"),
    *("entropy_openssl", "address_id", "import_time_default"),
]
SIZES = 10, 50_000
FAILURES = "none", "kill", "late_kill", "restore"
LATE_S = 20
QUICK = {
    ("method", "file_already_open", 10, "none"),
    ("method", "sqlite_insert", 10, "restore"),
    ("method", "counter_itertools", 10, "restore"),
    ("rare_branch", "entropy_openssl", 10, "kill"),
    ("async", "file_ctypes", 10, "kill"),
    ("timer", "file_older_executor", 10, "late_kill"),
    ("transaction", "address_id", 10, "kill"),
}


def cases():
    in_full = {"method": CLASSES} | dict.fromkeys(("rare_branch", "async", "timer", "pool", "transaction"), FEW_KINDS)
    every = [(way, kind, n, failure) for way in in_full for kind in in_full[way] for n in SIZES for failure in FAILURES]
    # The other kinds get the two hardest of their eight cases.
    others = [kind for kind in DEF_KINDS if kind not in FEW_KINDS]
    every += [("rare_branch", kind, 50_000, "kill") for kind in others]
    every += [("async", kind, 50_000, "restore") for kind in others if "asyncio_run" not in kind]  # no nested loops
    return [pytest.param(*case, marks=() if case in QUICK else pytest.mark.slow) for case in every]


@pytest.fixture(autouse=True)
def start_server(request, kind):
    """Start a kind's server before the simulation, in which waiting for it would take no real time."""
    sink_of(request, kind)


def start(world, way, kind, size):
    """Return an actor, and the function through which to call its kind."""
    cls = ASYNC_CLASSES[CLASSES[kind]] if way == "async" else CLASSES[kind]
    options = {"pool": "corpus"} if way in ("pool", "transaction") else {}
    actor = create(cls, size, world.disk.path, **options)
    other = create(cls, 10, world.disk.path, "other", **options) if way == "transaction" else None

    def in_timer(*args):
        actor.schedule(*args)
        time.sleep(0.6)

    def in_transaction(kind, *args):
        rayrdma.transaction((getattr(actor, kind), *args), (other.visit, 0))

    if way == "rare_branch":
        for _ in range(WARM_UP_CALLS):
            actor.visit(1)
        return actor, functools.partial(actor.visit, 1)
    if way == "async":
        return actor, actor.between_awaits
    return actor, {"timer": in_timer, "transaction": in_transaction}.get(way)


@pytest.mark.parametrize(("way", "kind", "size", "failure"), cases())
def test_a_kind_is_right_or_refused(world, request, way, kind, size, failure):
    actor, call = start(world, way, kind, size)
    leader = world.kernel.processes[actor.status().leader.pid]
    trial = Trial(actor, request)
    trial.call(kind, call)
    if failure == "late_kill":
        trial.call(kind, call)  # a library may do less the second time, and so be harder to notice

    if failure in ("none", "late_kill"):
        time.sleep(LATE_S)
    if failure in ("kill", "late_kill"):
        world.kernel.kill(leader)
    if failure == "restore":
        restart_cluster(world)

    has_diverged = failure != "none" and trial.has_diverged()
    assert not has_diverged or CLASSES[kind] is Invisible, "the leader could have seen this input"
    if not has_diverged:
        trial.call(kind, call)
        time.sleep(3)  # the followers replay
        trial.check_notes()
        if kind.startswith("counter_"):
            numbers = actor.read_notes()
            assert len(set(numbers)) == len(numbers), "two calls got the same number"
    trial.check_effects()
    request.node.user_properties.append(("outcome", "diverged" if has_diverged else trial.refusals.get(kind, "right")))
