"""Inside a command, random numbers and ids derive from the moment."""

import os
import pickle
import random
import secrets
import subprocess
import sys
import threading
import time
import uuid
from datetime import datetime
from importlib.util import find_spec
from random import choice
from random import random as uniform
from uuid import uuid1, uuid4

import msgspec
import numpy as np
import pytest
from numpy.random import rand, seed

import rayrdma
from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.serde.values import dump, load
from rayrdma.framework.determinism import patches, torch_generator
from rayrdma.framework.determinism.patches import PatchGroup
from rayrdma.framework.watch.known import Known
from rayrdma.model.errors import UsageError
from rayrdma.version import FORMAT
from tests.framework.determinism.machines import START_NS, call, machine_of, moment, restored, run

SOURCES = {
    "random": uniform,
    "choice": lambda: choice(range(10**15)),
    "gauss": lambda: random.gauss(0, 1),
    "getrandbits": lambda: random.getrandbits(64),
    "Random": lambda: random.Random().random(),
    "reseeded": lambda: random.seed() or random.random(),
    "SystemRandom": lambda: random.SystemRandom().random(),
    "urandom": lambda: os.urandom(8),
    "secrets": secrets.token_hex,
    "uuid1": uuid1,
    "uuid4": uuid4,
    "rand": rand,
    "sample": lambda: np.random.sample(),
    "normal": lambda: np.random.normal(size=3).tolist(),
    "default_rng": lambda: np.random.default_rng().random(),
    "RandomState": lambda: np.random.RandomState().rand(),
}


@pytest.mark.parametrize("draw", SOURCES.values(), ids=SOURCES)
def test_a_draw_depends_only_on_the_key_and_the_seed(draw):
    first, second = run(lambda: (draw(), draw()))
    assert run(draw) == first
    others = [second, run(draw, moment(1)), run(draw, moment(key=b"another"))]
    others += [run(draw, at) for at in (READ_MOMENT, READ_MOMENT, moment(key=b""), moment(key=b""))]
    assert len(set(map(repr, [first, *others, draw()]))) == len(others) + 2


def test_the_derivation_is_a_stored_format():
    names = "random", "Random", "urandom", "uuid1", "uuid4", "rand"
    assert [str(run(SOURCES[name], moment(7))) for name in names] == [
        "0.3272255818184918",
        "0.3837658139839599",
        "b'/\\x10\\xadAy\\t\\xfa@'",
        "876e5d80-a4c4-11d5-ba40-2f10ad417909",
        "2f10ad41-7909-4a40-862d-cd385e8acdf8",
        "0.5534514392396256",
    ]


def test_a_command_leaves_the_real_generators_alone():
    machine = machine_of()
    before = random.getstate(), pickle.dumps(np.random.get_state())
    for at in (READ_MOMENT, moment()):  # a read could not draw after the command has seeded the actor
        run(lambda: (random.random(), rand(), random.seed(1), seed(1), random.gauss(0, 1), rand()), at, machine)
    assert (random.getstate(), pickle.dumps(np.random.get_state())) == before


def test_secrets_and_rayrdmas_generator_are_independent_of_the_rest():
    assert run(lambda: random.seed(1) or secrets.token_hex()) == run(secrets.token_hex)
    assert run(lambda: rayrdma.random().random()) == run(lambda: rayrdma.random().random(), moment(key=b""))


def test_loading_a_generator_uses_up_nothing():
    data = dump([random.Random(1), np.random.default_rng(1)], "generators")
    assert run(lambda: load(data) and uuid4()) == run(uuid4)


class Dice:
    def __init__(self, first=None):
        if first is not None:
            self.seed(first)

    def seed(self, value):
        random.seed(value)
        seed(value)
        return self.roll()

    def roll(self):
        return random.gauss(0, 1), rand()


def plain_rolls(count):
    generator, numpy = random.Random(42), np.random.RandomState(42)
    return [(generator.gauss(0, 1), numpy.rand()) for _ in range(count)]


@pytest.mark.parametrize("in_constructor", [False, True])
def test_a_seeded_sequence_continues_over_calls_and_restores(in_constructor):
    for _ in range(2):
        machine = machine_of(Dice, 42 if in_constructor else None)
        if not in_constructor:
            assert call(machine, "seed", moment(), 42) == plain_rolls(1)[0]
        for index, expected in enumerate(plain_rolls(4)[1:]):
            with pytest.raises(UsageError, match="a read-only method of Dice cannot draw from random"):
                call(machine, "roll", READ_MOMENT)
            machine = restored(machine)
            assert call(machine, "roll", moment(index)) == expected
    call(machine, "seed", moment(), None)
    assert not vars(machine.value)


class SeedsBriefly:
    def __init__(self):
        state = random.getstate()
        random.seed(1)
        self.first = random.random()
        random.setstate(state)


def test_a_constructor_that_restores_the_generator_has_not_seeded_it():
    assert vars(machine_of(SeedsBriefly).value) == {"first": random.Random(1).random()}


class Slotted:
    __slots__ = ()
    seed, roll = Dice.seed, Dice.roll


class Selective(Dice):
    def __getstate__(self):
        return {}


@pytest.mark.parametrize("cls", [Slotted, Selective])
def test_a_seed_that_cannot_be_kept_is_refused_except_in_a_releases_call(cls):
    machine = machine_of(cls)
    with pytest.raises(rayrdma.UsageError, match=f"{cls.__name__} cannot keep the seed of .*random"):
        call(machine, "seed", msgspec.structs.replace(moment(), format=FORMAT), 42)
    with pytest.warns(UserWarning, match="cannot keep the seed"):
        assert call(machine, "seed", moment(), 42) == plain_rolls(1)[0]
    assert call(machine, "roll", moment(1)) == call(machine_of(Dice), "roll", moment(1))


class Collector:
    def __init__(self):
        self.drawn = []

    def draw(self, names, new_seed):
        if new_seed is not None:
            random.seed(new_seed)
            seed(new_seed)
        self.drawn += [(SOURCES[name](), time.time(), datetime.now()) for name in names]
        return self.drawn[-len(names) :]


@pytest.mark.sampled
@pytest.mark.parametrize("number", range(10))
def test_two_machines_agree(number):
    chance, leader, follower = random.Random(number), machine_of(Collector), machine_of(Collector)
    for index in range(20):
        at = moment(index, chance.randbytes(16))
        args = chance.choices([*SOURCES], k=chance.randint(1, 5)), index if chance.random() < 0.2 else None
        if chance.random() < 0.3:
            follower = restored(follower)
        follower.execution.is_replay = True
        run(SOURCES[chance.choice([*SOURCES])], READ_MOMENT, machine_of())
        assert call(leader, "draw", at, *args) == call(follower, "draw", at, *args)
    assert leader.digest() == follower.digest()


def test_uuid1_has_the_log_time_and_honours_its_arguments():
    made = run(lambda: uuid.uuid1(5, 6))
    assert (made.version, made.node, made.clock_seq) == (1, 5, 6)
    assert (made.time - 0x01B21DD213814000) * 100 == moment().time_ns


def run_script(code):
    prelude = "from tests.framework.determinism.machines import *\n"
    subprocess.run([sys.executable, "-W", "error", "-c", prelude + code], check=True)


@pytest.mark.slow
def test_names_that_a_script_imports_are_shipped_by_name():
    run_script("""
import pickle
from datetime import datetime
from random import choice, random
from time import time
from uuid import uuid4
from numpy.random import rand
from rayrdma.framework.code.captured_values import captured_digest, dumps_current

class Script:
    def __init__(self):
        self.pick = choice

    def draw(self):
        return choice(range(10**9)), self.pick(range(10**9)), random(), rand(), time(), uuid4(), datetime.now()

data = dumps_current(Script)
before = captured_digest(Script, data, True)
expected = call(machine := machine_of(Script), "draw", moment())
random(), rand()
assert captured_digest(Script, data, True) == before
for cls in (pickle.loads(data), pickle.loads(dumps_current(Script))):
    machine = restored(machine_of(cls))
    assert call(machine, "draw", moment()) == call(machine, "draw", moment()) == expected
""")


@pytest.mark.slow
def test_a_method_may_import_numpy_first():
    run_script("""
import sys
def body():
    import numpy, uuid
    return numpy.random.rand(), uuid.uuid4()
machine = machine_of()
assert "numpy.random" not in sys.modules
assert run(body, machine=machine) == run(body) and not machine.execution.effect
""")


class Sampler:
    def __init__(self, first=None):
        if first is not None:
            self.seed(first)

    def seed(self, value):
        sys.modules["torch"].manual_seed(value)

    def draw(self):
        return sys.modules["torch"].rand(2).tolist()


@pytest.mark.slow
@pytest.mark.parametrize("is_dedicated", [True, False])
def test_pytorch(monkeypatch, is_dedicated):
    torch = pytest.importorskip("torch", reason="needs PyTorch")
    monkeypatch.setattr(torch_generator, "_is_dedicated", is_dedicated)
    machine, before = machine_of(Sampler), torch.get_rng_state()
    first = call(machine, "draw", moment(7))
    assert first == call(machine, "draw", moment(7)) != call(machine, "draw", moment(8))
    assert first == torch.rand(2, generator=torch.Generator().manual_seed(10479080825361922656)).tolist()
    assert not vars(machine.value)
    call(machine, "seed", moment(), 42)
    assert torch.equal(torch.get_rng_state(), before)
    for seeded in (machine, machine_of(Sampler, 42), machine_of(Sampler, 42)):
        plain, current = torch.Generator().manual_seed(42), seeded
        for index in range(3):
            current = restored(current)
            assert call(current, "draw", moment(index)) == torch.rand(2, generator=plain).tolist()
    assert not vars(machine_of(Sampler).value)
    assert torch.initial_seed() == 42


@pytest.mark.skipif(not find_spec("torch"), reason="needs PyTorch")
@pytest.mark.slow
def test_a_method_may_import_pytorch_first():
    run_script("""
def body():
    import torch
    first = torch.rand(1).item()
    torch.manual_seed(42)
    return first, torch.rand(1).item()
machine = machine_of()
first = run(body, machine=machine)
assert first == run(body) and not machine.execution.effect
import torch
plain = torch.rand(2, generator=torch.Generator().manual_seed(42)).tolist()
assert [first[1], run(lambda: torch.rand(1).item(), moment(1), restored(machine))] == plain
""")


def test_functions_that_are_wrapped_during_the_installation_are_patched():
    run_script("""
import os, time
from unittest.mock import patch
with patch("time.time"), patch("time.monotonic_ns"), patch("os.urandom"):
    install()
assert run(lambda: (time.monotonic_ns(), time.time() // 1)) == (START_NS, START_NS // 10**9)
assert run(lambda: os.urandom(8)) == run(lambda: os.urandom(8))
""")


def test_a_library_that_cannot_be_patched_is_reported_and_no_longer_trusted(caplog, monkeypatch):
    monkeypatch.setattr(patches, "_unpatched", set())
    known = Known(object)
    with PatchGroup({"random": lambda module: module.no_such_function}).applied():
        assert not known.has_function("random", "Random.choice")
        assert not known.has_compiled("_random.Random.random")
        assert known.has_compiled("math.sqrt")
        assert caplog.messages[0].startswith("random cannot be made deterministic, so each call that uses it")


@pytest.mark.parametrize(
    ("seed_with", "hidden"), [(random.seed, lambda: random._inst), (seed, lambda: np.random.mtrand._rand)]
)
def test_a_seed_reaches_libraries_that_use_the_hidden_generator(seed_with, hidden):
    def body():
        seed_with(3)
        return hidden().uniform(0, 1), hidden().random()

    expected = body()
    outside = pickle.dumps(hidden())
    assert run(body) == expected
    assert run(lambda: hidden().random()) == run(lambda: hidden().random())
    assert pickle.dumps(hidden()) == outside


@pytest.mark.slow
def test_a_seed_reaches_scipy_and_networkx():
    stats = pytest.importorskip("scipy.stats", reason="needs SciPy")
    networkx = pytest.importorskip("networkx", reason="needs NetworkX")

    def body():
        seed(0)
        random.seed(0)
        return float(stats.norm.rvs()), [*networkx.gnm_random_graph(50, 2).edges]

    assert run(body) == run(body, moment(1)) == body()


@pytest.mark.slow
def test_processes_that_a_method_forks_draw_different_values():
    run_script("""
import multiprocessing, random, secrets, time, uuid
import numpy
def draw(pipe):
    pipe.send((uuid.uuid4(), secrets.token_hex(), random.random(), numpy.random.rand(), time.time()))
def body():
    numpy.random.seed(1)
    context, drawn = multiprocessing.get_context("fork"), []
    for _ in range(3):
        ours, theirs = context.Pipe()
        child = context.Process(target=draw, args=(theirs,))
        child.start()
        drawn.append(ours.recv())
        child.join()
    return drawn, uuid.uuid4()
(drawn, own), (_, again) = run(body), run(body)
ids, tokens, numbers, seeded, times = zip(*drawn)
assert len({*ids}) == len({*tokens}) == len({*numbers}) == 3 and own == again
assert {*seeded} == {numpy.random.RandomState(1).rand()}
assert abs(times[0] - time.time()) < 60
""")


@pytest.mark.versions
@pytest.mark.parametrize("version", [1, 6, 7] if sys.version_info >= (3, 14) else [1])
def test_ids_with_a_timestamp_are_replayed_and_rise(version):
    def body():
        return [getattr(uuid, f"uuid{version}")() for _ in range(50)]

    ids = run(body)
    assert ids == run(body)
    assert {(each.version, each.variant) for each in ids} == {(version, uuid.RFC_4122)}
    assert ids == sorted({*ids})
    assert ids[0].time == (START_NS // 10**6 if version == 7 else START_NS // 100 + 0x01B21DD213814000)


def test_a_method_in_a_users_process_leaves_the_pytorch_sequence_of_other_threads_alone(monkeypatch):
    torch = pytest.importorskip("torch", reason="needs PyTorch")
    monkeypatch.setattr(torch_generator, "_is_dedicated", False)
    drawn = []

    def draw_on_another_thread():
        thread = threading.Thread(target=lambda: drawn.append(torch.rand(1).item()))
        thread.start()
        thread.join()

    def body():
        draw_on_another_thread()
        torch.manual_seed(1)
        torch.rand(3)
        draw_on_another_thread()

    machine = machine_of()
    torch.manual_seed(0)
    run(body, machine=machine)
    draw_on_another_thread()
    assert drawn == torch.rand(3, generator=torch.Generator().manual_seed(0)).tolist()


def test_a_users_process_draws_from_pytorch_what_a_replica_draws(monkeypatch):
    torch = pytest.importorskip("torch", reason="needs PyTorch")

    def body():
        layer, ones = torch.nn.Sequential(torch.nn.Linear(4, 4), torch.nn.Dropout()), torch.ones(4)
        layer(torch.randn(2, 4)).sum().backward()
        own = torch.rand(1, generator=torch.Generator().manual_seed(5))
        values = layer[0].weight.grad, own, torch.rand_like(ones), torch.randperm(9), torch.randint(9, (4,))
        others = torch.multinomial(ones, 2), torch.poisson(ones), torch.native_dropout(ones, 0.5, True)[0]
        return [each.tolist() for each in (*values, *others, torch.normal(ones, ones), torch.get_rng_state())]

    results = []
    for is_dedicated in True, False:
        monkeypatch.setattr(torch_generator, "_is_dedicated", is_dedicated)
        results.append(run(body))
    assert results[0] == results[1]
