"""Values that Ray can copy: those with ``ray.util.register_serializer``, and datasets."""

import pytest
import ray

import rayrdma
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.instance import pack_state
from rayrdma.framework.core.serde.values import load
from tests.framework.outside.callees import Client, Plain, Registering, apply, create, register
from tests.framework.outside.test_real_ray import kill_leader
from tests.framework.steps.samples import do


@pytest.fixture(autouse=True)
def deregister():
    yield
    ray.util.deregister_serializer(Client)


def test_the_state_does_not_lose_what_a_serializer_drops():
    register()
    client = Client("a")
    client.connection = "picklable"
    assert load(pack_state(client)).connection == "picklable"
    assert load(pack([client]))[0][0].connection != "picklable"


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.versions
@pytest.mark.parametrize("registrar", ["caller", "constructor"])
def test_a_registered_serializer_is_honoured(on_ray, tmp_path, registrar):
    actor = create(Plain if registrar == "caller" else Registering, name="clients", storage_path=str(tmp_path))
    try:
        if registrar == "caller":
            register()
            actor.keep(lambda self, client: client, Client("a"))
        else:
            actor.keep(lambda self: Client("a"))
        kill_leader(actor)
        assert ray.get(actor.get.remote()).name == "a"
        assert not actor.status().nondeterministic
        assert actor.run(lambda self: ray.get(apply.remote(getattr, self.kept, "name"))) == "a"
        ray.kill(actor)
        actor = rayrdma.get_actor("clients", storage_path=str(tmp_path))
        assert actor.get().name == "a"
    finally:
        actor.stop(delete=True)


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning:ray.data")
def test_the_state_can_hold_a_dataset(on_ray):
    actor = create(Plain, ray.data.from_items([1, 2]))
    try:
        actor.keep(lambda self: self.kept.limit(1))
        kill_leader(actor)
        assert actor.run(lambda self: do(lambda dataset: dataset.take_all(), self.kept)) == [{"item": 1}]
        assert not actor.status().nondeterministic
        with pytest.raises(rayrdma.UsageError, match="cannot execute a Ray Dataset"):
            actor.run(lambda self: self.kept.take_all())
    finally:
        actor.stop(delete=True)
        for named in ray.util.list_named_actors(all_namespaces=True):  # Ray Data's own actors are detached
            if any(word in named["name"].lower() for word in ("stats", "autoscal", "locationtracker")):
                ray.kill(ray.get_actor(**named))
