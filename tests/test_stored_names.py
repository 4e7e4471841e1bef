"""Every name that stored data can contain still resolves, and still has the layout that the data assumes."""

import ast
import dataclasses
import inspect
import io
import pickle
import pkgutil
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import cloudpickle
import pytest

from rayrdma import legacy
from rayrdma.actors.replicated.caller.refs.pooled_ref import PooledRef
from rayrdma.replication.pools.members import has_pooled_handle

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
    for package in map(import_module, ("rayrdma.replication", "rayrdma.actors.replicated")):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            constants = vars(import_module(module.name)).items()
            values |= {value for name, value in constants if name.isupper() and isinstance(value, str)}
    assert values >= STORED_STRINGS


@pytest.mark.parametrize("old", legacy.MOVED_MODULES)
def test_a_moved_module_is_importable_by_its_old_name(old):
    current = import_module(f"rayrdma.{legacy.MOVED_MODULES[old]}")
    assert import_module(f"rayrdma.{old}").__file__ == current.__file__
    assert current.__spec__.name == current.__name__


def test_a_moved_package_leads_to_its_modules_and_to_no_others():
    assert import_module("rayrdma.actors.objects.refs.pooled_ref").PooledRef is PooledRef
    import_module("rayrdma.actors.objects.names")
    assert not hasattr(import_module("rayrdma.actors.replicated"), "names")
    with pytest.raises(ModuleNotFoundError, match=r"objects\.refs\.nothing"):
        import_module("rayrdma.actors.objects.refs.nothing")


@pytest.mark.parametrize("old", [old for old in legacy.MOVED_PACKAGES if not old.startswith("actors.")])
def test_a_moved_package_and_its_modules_offer_the_same_objects_under_their_old_names(old):
    package = import_module(f"rayrdma.{legacy.MOVED_PACKAGES[old]}")
    found = pkgutil.walk_packages(package.__path__, f"{package.__name__}.")
    for name in [package.__name__, *(module.name for module in found if "._" not in module.name)]:
        try:
            current = import_module(name)
        except ModuleNotFoundError:  # a contender of make compare, whose library is optional
            assert old == "benchmarks"
            continue
        imported = {}
        exec(f"from rayrdma.{old}{name.removeprefix(package.__name__)} import *", imported)
        for attribute in getattr(current, "__all__", [each for each in vars(current) if not each.startswith("_")]):
            value = getattr(current, attribute)
            assert inspect.ismodule(value) or imported[attribute] is value


def test_old_paths_work_as_attributes_without_a_warning():
    paths = "inputs.text.read_text", "replication.harness.replicated_log.ReplicatedLog", "transports.frames.ACKED"
    program = "".join(f"rayrdma.{path}; " for path in (*paths, "faults.plan.Crash"))
    subprocess.run([sys.executable, "-W", "error", "-c", f"import rayrdma; {program}"], check=True)


def test_every_moved_name_leads_to_its_successor():
    for old, new in legacy.MOVED_NAMES.items():
        assert load(*f"rayrdma.{old}".split(":")) is load(*f"rayrdma.{new}".split(":"))


def test_a_pool_recognizes_handles_under_the_current_and_the_released_name():
    released = (Path(__file__).parent / "released/files/5ff93e9/pool.backup").read_bytes()
    assert has_pooled_handle(released)
    assert has_pooled_handle(b"crayrdma.actors.objects.refs.pooled_ref\nPooledRef\n.")
    assert has_pooled_handle(pickle.dumps(PooledRef))
    assert not has_pooled_handle(pickle.dumps(legacy.LegacyFinder))


@pytest.mark.parametrize(
    ("module", "name"),
    [("object_manager", "ObjectManagerActor"), ("replica_host", "ReplicaActor"), ("memory_host", "ObjectMemoryActor")],
)
def test_ray_pickles_an_actor_class_under_a_name_that_the_releases_have(module, name):
    """Otherwise a released client cannot call the actor, not even to learn that its format differs."""
    module = f"rayrdma.actors.objects.{module}"
    cls = load(module, name).__ray_metadata__.modified_class
    pickled = cloudpickle.dumps(cls)
    assert (module.encode() in pickled, b"hosting" in pickled, pickle.loads(pickled)) == (True, False, cls)
