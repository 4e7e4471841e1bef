"""A version of this package with other methods can load Ray's pickle of an actor class, and so be refused clearly."""

from __future__ import annotations

import pickle
from typing import Any

import pytest
from ray import cloudpickle

from rayrdma.framework.hosting.manager_actor import ObjectManagerActor
from rayrdma.framework.hosting.memory_actor import ObjectMemoryActor
from rayrdma.framework.hosting.replica_actor import ReplicaActor


@pytest.mark.versions
@pytest.mark.parametrize(
    "actor", [ObjectManagerActor, ReplicaActor, ObjectMemoryActor], ids=["manager", "replica", "memory"]
)
def test_the_pickle_of_an_actor_class_names_no_method(actor: Any) -> None:
    sent = actor.__ray_metadata__.modified_class
    pickled = cloudpickle.dumps(sent)
    assert b"__init__" not in pickled
    assert pickle.loads(pickled) is sent
