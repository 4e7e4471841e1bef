"""Both corpora on Ray, with real kills. Only real processes have their own ids, and their own caches in libraries."""

import contextlib
import os
import signal
import time

import pytest

from rayrdma.framework.spec.actor_spec import NotRestored
from tests.framework.corpus.clients import AsyncClients, Clients
from tests.framework.corpus.effects import Effects
from tests.framework.corpus.pure_packages import Packages
from tests.framework.corpus.pure_standard import Standard
from tests.framework.corpus.subject import kinds_of
from tests.framework.corpus.trial import Trial, create, wait_until_whole
from tests.framework.corpus.values import Invisible, Values
from tests.framework.persistence.test_storing import lose

pytestmark = [pytest.mark.live, pytest.mark.slow]

REPLAY_S = 3
"""Long enough for the followers to replay, and to compare a small state."""


@pytest.fixture
def start(on_ray, tmp_path):
    with contextlib.ExitStack() as stack:

        def start(cls, size):
            actor = create(cls, size, tmp_path / "storage")
            stack.callback(stop, actor)
            return actor

        yield start


def stop(actor):
    try:
        actor.stop(delete=True)
    except NotRestored:  # only the proxy for its name is running
        actor.stop(delete=False)


def kill(pid):
    os.kill(pid, signal.SIGKILL)


def restore(pid):
    lose("subject", pid)  # the next call restores it


@pytest.mark.parametrize(
    ("cls", "size"), [(Effects, 10), (Clients, 10), (AsyncClients, 10), (Values, 10), (Values, 50_000)]
)
def test_kinds_that_make_a_call_survive_a_kill_and_a_restore(start, request, cls, size):
    """The kinds share an actor, so none may cause StateDiverged, which would hide the others."""
    trial = Trial(actor := start(cls, size), request)
    for kind in kinds_of(cls):
        trial.call(kind)
    time.sleep(REPLAY_S)
    for fail in kill, restore:
        wait_until_whole(actor)
        status = actor.status()
        # Only the kinds that are replayed come last, so no copy of the state repairs what they break.
        by_state = {method.partition(".")[2] for method in status.nondeterministic}
        for kind in sorted({*kinds_of(cls)} - by_state - {*trial.refusals}):
            trial.call(kind)
        fail(status.leader.pid)
        trial.check_notes()
    trial.check_effects()
    request.node.user_properties.append(("outcome", f"refused: {sorted(trial.refusals)}"))


@pytest.mark.parametrize(("size", "fail"), [(10, kill), (50_000, kill), (50_000, restore)])
@pytest.mark.parametrize("kind", ["import_time_default", "default_hash", "set_of_strings", "set_of_objects"])
def test_an_invisible_input_is_kept_or_reported(start, request, kind, size, fail):
    trial = Trial(actor := start(Invisible, size), request)
    leader = actor.status().leader.pid
    trial.call(kind)
    fail(leader)
    request.node.user_properties.append(("outcome", "diverged" if trial.has_diverged() else "right"))


@pytest.mark.parametrize("cls", [Standard, Packages])
def test_pure_idioms_are_replayed_in_new_processes(start, cls):
    actor = start(cls, 10)
    for kind in kinds_of(cls) * 2:
        getattr(actor, kind)()
    time.sleep(REPLAY_S)
    assert actor.status().nondeterministic == {}
