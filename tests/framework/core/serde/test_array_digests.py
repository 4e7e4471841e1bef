"""A state's digest covers each element of a large array, and those that release 0.2.0 has stored still match."""

from types import SimpleNamespace

import numpy as np

from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.outcomes import has_digest


def machine_with(array):
    return ActorMachine(SimpleNamespace(array=array))


def test_only_the_elements_count():
    array = np.arange(100_000).reshape(100, -1)
    original = machine_with(array).digest()
    assert machine_with(np.asfortranarray(array)).digest() == original
    assert machine_with(array.reshape(-1, 100)).digest() != original
    array[50, 7] += 1
    assert machine_with(array).digest() != original


def test_the_digest_of_the_release_matches():
    machine = machine_with(np.arange(100_000))
    assert machine.digest() != digest(machine.value)
    assert has_digest(machine.digest, digest(machine.value))
