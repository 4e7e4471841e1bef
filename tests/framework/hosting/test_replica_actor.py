"""The start of a replica's Ray actor, on a real Ray."""

import pytest
import ray

from rayrdma.framework.hosting.replica_actor import ReplicaActor

pytestmark = pytest.mark.live


@pytest.mark.slow
def test_a_replica_whose_actor_has_ended_is_killed_instead_of_failing_its_constructor(on_ray):
    orphan = ReplicaActor.remote("an actor that has ended", None)
    with pytest.raises(ray.exceptions.ActorDiedError) as died:
        ray.get(orphan.node.remote())
    assert not died.value.actor_init_failed
