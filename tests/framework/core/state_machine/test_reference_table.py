"""The search for pending references stays within one copy of a state."""

import sys
from types import SimpleNamespace

from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.reference_table import pending_references
from rayrdma.framework.outside.references import DurableRef


def finished_frame(variable):
    return sys._getframe()


def test_the_references_of_another_copy_are_not_found():
    own = DurableRef("own")
    other_copy = ActorMachine(SimpleNamespace())
    other_copy.value.reference = DurableRef("other")
    state = SimpleNamespace(captures=lambda: own, runtime=other_copy, frame=finished_frame(other_copy.value))
    assert pending_references([state]) == {"own": [own]}
