"""Pure idioms are neither refused nor replicated by state, on the simulated world."""

import time

import pytest

from tests.framework.corpus import trial
from tests.framework.corpus.pure_packages import Packages
from tests.framework.corpus.pure_standard import Standard
from tests.framework.corpus.subject import kinds_of

pytestmark = [pytest.mark.world, pytest.mark.filterwarnings("ignore:corpus:DeprecationWarning")]


def check_replayed(world, cls, kind):
    actor = trial.create(cls, 10, world.disk.path)
    for _ in range(2):  # the first call fills the library's caches, and the second uses them
        actor.keep(kind)
    time.sleep(5)  # the followers replay and compare
    assert not actor.status().nondeterministic
    before = repr(actor.read_notes())
    world.kernel.kill(world.kernel.processes[actor.status().leader.pid])
    assert repr(actor.read_notes()) == before


@pytest.mark.sampled
@pytest.mark.parametrize("kind", kinds_of(Standard))
def test_an_idiom_of_the_standard_library_is_replayed(world, kind):
    check_replayed(world, Standard, kind)


@pytest.mark.sampled
@pytest.mark.parametrize("kind", kinds_of(Packages))
def test_an_idiom_of_a_package_is_replayed(world, kind):
    check_replayed(world, Packages, kind)


@pytest.fixture(scope="module")
def torch_class():
    pytest.importorskip("torch", reason="needs PyTorch (make test-tools)")
    from tests.framework.corpus.pure_torch import Torch

    return Torch


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["torch_arithmetic", "torch_inference", "torch_training", "torch_state_dict"])
def test_an_idiom_of_pytorch_is_replayed(torch_class, world, kind):
    check_replayed(world, torch_class, kind)
