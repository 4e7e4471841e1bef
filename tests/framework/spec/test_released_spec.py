"""Handles that the release 5ff93e9 stored contain specs with two fields that no longer exist."""

import pickle
from dataclasses import replace

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.limits import NO_LIMIT, shape_for


def test_the_removed_fields_do_not_affect_the_digest_of_a_handle() -> None:
    spec = ActorSpec("shop.Shop", {"sell": False}, b"", 3, 3, shape_for(NO_LIMIT), ("here",))
    released = replace(spec)
    vars(released).update(courier=None, keeper=None)
    loaded = ActorRef("shop", pickle.loads(pickle.dumps(released)), "home")
    assert loaded.spec == spec
    # One replica may have loaded the stored pickle, and another a later snapshot.
    assert digest(loaded) == digest(pickle.loads(pickle.dumps(loaded))) == digest(ActorRef("shop", spec, "home"))
