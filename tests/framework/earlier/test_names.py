"""Every name that stored data can contain still resolves, and still has the layout that the data assumes."""

import ast
import dataclasses
import inspect
import io
import os
import pickle
import pkgutil
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import rayrdma
from rayrdma.framework.caller.refs.pooled_ref import PooledRef
from rayrdma.framework.core.pools.members import has_pooled_handle
from rayrdma.framework.core.serde.definitions import decompose_definition
from rayrdma.framework.earlier import names as legacy

PINS = [
    line.split() for line in Path(__file__).with_name("stored_names.txt").read_text().splitlines() if line[0] != "#"
]
STORED_STRINGS = {
    *("make", "stop", "expire", "together", "where", "move out", "moved", "stuck", "tidy", "close"),
    *("the mail: ", "upgrade the class", "refuse an upgrade", "version of the class", "check the ttl"),
    *("_rayrdma_reads", "pool", "rayrdma.pool.", "::", "catch up with the pool"),
    *("divert", "run the event loop", "accept the state", "*"),
}
"""Method names in stored logs, the marker of read-only methods in stored classes, and parts of stored actors' names."""


def load(module, name):
    return pickle.Unpickler(io.BytesIO()).find_class(module, name)


def fields_of(cls):
    if dataclasses.is_dataclass(cls):
        return [field.name for field in dataclasses.fields(cls)]
    return list(getattr(cls, "__struct_fields__", None) or cls._fields)


def attributes_of(cls):
    bases = [base for base in cls.__mro__ if base.__module__.startswith("rayrdma.")]
    nodes = [node for base in bases for node in ast.walk(ast.parse(inspect.getsource(base)))]
    return {node.attr for node in nodes if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "self"}


@pytest.mark.parametrize("pin", PINS, ids=lambda pin: f"{pin[0]}.{pin[1]}")
def test_a_stored_name_resolves_with_its_layout(pin):
    module, name, *facts = pin
    found = load(module, name)
    pinned = {key: value.split(",") for key, _, value in (fact.partition("=") for fact in facts)}
    assert callable(found)
    if "tag" in pinned:
        assert [found.__struct_config__.tag] == pinned["tag"]
    if "fields" in pinned and pinned["fields"] != [""]:
        assert fields_of(found)[: len(pinned["fields"])] == pinned["fields"]
    if "attributes" in pinned:
        assert set(pinned["attributes"]) <= attributes_of(found)
    assert set(pinned.get("methods", ())) <= set(dir(found))


def test_the_strings_in_stored_data_are_unchanged():
    values = set()
    for package in map(import_module, ("rayrdma.framework", "rayrdma.transports.blobs")):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            constants = vars(import_module(module.name)).items()
            values |= {value for name, value in constants if name.isupper() and isinstance(value, str)}
    assert values >= STORED_STRINGS


def run_python(program, **variables):
    """Run a program in a new process, which has not loaded any old name yet."""
    command = [sys.executable, "-W", "error", "-c", program]
    finished = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
    assert finished.returncode == 0, finished.stderr


@pytest.mark.parametrize("old", [*legacy.MOVED_MODULES, *legacy.MOVED_PACKAGES])
def test_a_pickle_finds_a_moved_module_by_its_old_name(old):
    current = import_module(f"rayrdma.{(legacy.MOVED_MODULES | legacy.MOVED_PACKAGES)[old]}")
    assert load(f"rayrdma.{old}", "__file__") == current.__file__
    assert current.__spec__.name == current.__name__


def test_a_moved_package_leads_to_its_modules_and_to_no_others():
    assert load("rayrdma.actors.objects.refs.pooled_ref", "PooledRef") is PooledRef
    load("rayrdma.actors.objects.handle", "Handle")
    assert not hasattr(import_module("rayrdma.framework"), "handle")
    with pytest.raises(ModuleNotFoundError, match=r"objects\.refs\.nothing"):
        load("rayrdma.actors.objects.refs.nothing", "Nothing")


OLD_USES = {
    "import rayrdma.checks": "ModuleNotFoundError",
    "from rayrdma.faults.plan import Crash": "ModuleNotFoundError",
    "from rayrdma import simulator": "ImportError",
    "from rayrdma.replication import machine": "ModuleNotFoundError",
    "importlib.import_module('rayrdma.experiment')": "ModuleNotFoundError",
    "rayrdma.results.result.Result": "AttributeError",
    "rayrdma.together": "AttributeError",
    "from rayrdma import together": "ImportError",
    "from rayrdma import *; together": "NameError",
    "rayrdma.replicated(shares='a')": "TypeError",
    "rayrdma.replicated(dict).options(shares='a')": "TypeError",
}
"""What only stored code may do, with the error that a new program gets."""


@pytest.mark.slow
def test_only_stored_code_may_use_the_old_names():
    start = "import importlib, pytest, rayrdma\n"
    run_python(start + "".join(f"with pytest.raises({error}): {use}\n" for use, error in OLD_USES.items()))
    run_python(start + "\n".join(OLD_USES), **{legacy.OLD_NAMES_VARIABLE: "1"})


@rayrdma.step
def use_old_name():
    return rayrdma.together


class NewProgram:
    def in_method(self):
        return rayrdma.together

    def in_step(self):
        return use_old_name()


def test_a_new_actor_may_not_use_the_old_names(simulated_cluster):
    actor = rayrdma.replicated(NewProgram).options(name="new").remote()
    simulated_cluster.restart()
    for method in actor.in_method, actor.in_step:
        with pytest.raises(AttributeError, match="has no attribute 'together'"):
            method()
    with pytest.raises(TypeError, match="unexpected keyword argument 'shares'"):
        rayrdma.Counter(shares="a")


@pytest.mark.parametrize(
    ("name", "module"),
    [
        ("now", "rayrdma.replication.state_machine.context"),
        ("send", "rayrdma.actors.replicated.api.messages"),
        ("HeadLost", "rayrdma.actors.ray_support.head"),
        ("UsageError", "rayrdma.model.errors"),
    ],
)
def test_the_id_of_a_script_class_hashes_the_names_that_its_release_has_stored(name, module):
    assert decompose_definition(getattr(rayrdma, name)) == ("name", [module, name])


def test_every_moved_name_leads_to_its_successor():
    for old, new in legacy.MOVED_NAMES.items():
        assert load(*f"rayrdma.{old}".split(":")) is load(*f"rayrdma.{new}".split(":"))


def test_a_pool_recognizes_handles_under_the_current_and_the_released_name():
    released = (Path(__file__).parents[2] / "released/files/5ff93e9/pool.backup").read_bytes()
    assert has_pooled_handle(released)
    assert has_pooled_handle(b"crayrdma.actors.objects.refs.pooled_ref\nPooledRef\n.")
    assert has_pooled_handle(b"crayrdma.actors.replicated.caller.refs.pooled_ref\nPooledRef\n.")
    assert has_pooled_handle(pickle.dumps(PooledRef))
    assert not has_pooled_handle(pickle.dumps(legacy.LegacyFinder))
