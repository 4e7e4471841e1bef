"""A copy of a handle, as a task gets one, calls through the sessions that its process already has."""

import pickle
from types import SimpleNamespace

import pytest
import ray

import rayrdma
from rayrdma.framework.caller.refs import endpoints
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.sessions.placement_dialers import RemoteDialer
from rayrdma.model.errors import EnvironmentProblem
from tests.simulation.actors import ledger_class

pytestmark = pytest.mark.world


@pytest.fixture(params=["local", "over TCP"])
def create(request, world):
    def refuse(ref):
        raise EnvironmentProblem("the actor is on another node")

    if request.param == "over TCP":
        world.linker.patch(ActorRef, "log_directory", refuse)
    return lambda **options: rayrdma.replicated(ledger_class(0)).options(name="ledger", **options).remote()


@pytest.mark.sampled
@pytest.mark.parametrize("is_stored", [False, True])
def test_the_first_call_of_a_copy_looks_nothing_up(world, create, is_stored):
    ledger = create(storage_path=world.disk.path if is_stored else None)
    ledger.append(1)
    copy = pickle.loads(pickle.dumps(ledger))
    assert ray.get(copy.append.remote(2))[0] == 2
    assert copy._info.callers is ledger._info.callers
    assert copy._info._selector is None


def test_a_copy_never_reaches_a_later_actor_of_the_same_name(create):
    ledger = create()
    ledger.append(1)
    pickled = pickle.dumps(ledger)
    ledger.stop(delete=True)
    assert create().append(2)[0] == 1
    with pytest.raises(ray.exceptions.ActorDiedError, match="stopped"):
        pickle.loads(pickled).append.options(timeout=10)(3)


def test_a_forked_child_does_not_ask_ray_about_other_actors(world, create):
    create().append(1)
    with pytest.MonkeyPatch.context() as child:
        child.setattr(endpoints, "forks", SimpleNamespace(parent_had_ray=True))
        child.setattr(RemoteDialer, "check_available", lambda _: pytest.fail("Ray would hang in a forked child"))
        endpoints.close_sessions_of_stopped_actors()
