"""An upgrade takes effect if the shipped code or a value that it captures differs, and only then."""

import os
import subprocess
import sys

import pytest

SCRIPT = """
import abc, dataclasses, enum, functools, logging, os, re, sys, typing
from pathlib import Path

import ray
import rayrdma
from rayrdma.framework.code.bundle import bundle_class, read_code, bundle_upgrade
from rayrdma.model.regions import ENCODE

def setting(name):
    return 2 if os.environ.get("CHANGED") == name else 1

FEE, UNUSED = setting("global"), os.getpid()
TABLE = {"fees": {"a", "b", "c", setting("nested")}, "pattern": re.compile("a+"), "missing": object()}
ROUND = (lambda x: x + 1) if setting("function") == 1 else (lambda x: x - 1)
LOG, T = logging.getLogger("till"), typing.TypeVar("T")

class Way(enum.Enum):
    MAIL = setting("enum")

@dataclasses.dataclass
class Config:
    rate: int = setting("default")
    tags: list = dataclasses.field(default_factory=list)

    @property
    def doubled(self):
        return 2 * self.rate

CONFIG = Config(setting("instance"))

def scaled(factor):
    return lambda x: factor * x

SCALE = scaled(setting("closure"))

@functools.lru_cache
def cached(x=setting("argument")):
    return x

@ray.remote(max_retries=setting("task"))
def task(number): ...

class Base(abc.ABC, typing.Generic[T]):
    limit = setting("base")

class Till(Base):
    def fee(self):
        return FEE, TABLE, ROUND, LOG, Way, CONFIG, SCALE, cached, task

stored = Path("code")
code = bundle_class(Till, {}, Till())
if not stored.exists():
    stored.write_bytes(ENCODE(code))
before = read_code(stored.read_bytes())
print("same version:", code.version == before.version)
for name in sys.argv[1:]:
    program = Path(__file__).read_text().partition("\\nstored =")[0]
    os.environ["CHANGED"] = name
    exec(compile(program, __file__, "exec"))
    upgrade = bundle_upgrade(Till, {}, before)
    print(name, upgrade and upgrade.migrates)
"""
SETTINGS = "global", "nested", "function", "enum", "default", "instance", "closure", "argument", "task", "base"


def run(folder, *arguments, **environment):
    command = [sys.executable, "-B", "script.py", *arguments]
    return subprocess.check_output(command, cwd=folder, env=os.environ | environment, text=True).splitlines()


@pytest.mark.slow
def test_every_captured_value_counts_and_none_changes_the_version(tmp_path):
    (tmp_path / "script.py").write_text(SCRIPT)
    run(tmp_path, PYTHONHASHSEED="1")
    (tmp_path / "script.py").write_text(
        "# moved\n" + SCRIPT.replace("def fee(self):", "def fee(self):\n        'Doc.'")
    )
    told = run(tmp_path, "nothing", *SETTINGS, PYTHONHASHSEED="2", CHANGED="global")
    assert told == ["same version: True", "nothing None", *(f"{name} False" for name in SETTINGS)]


UPGRADES = """
from rayrdma.framework.code.bundle import bundle_class, bundle_upgrade
from rayrdma.framework.code.importer import BundleImporter, make_class_loader, make_pool_class_loader
from rayrdma.model.regions import ENCODE
from rayrdma.framework.core.consensus.interface import UPGRADE, Moment
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.pools.member_record import PooledClass
from rayrdma.framework.core.serde.calls import pack, unpack
from tests.framework.core.pool_members import Led

FEE = 1

class Till:
    cents = 3

    def fee(self):
        return FEE, self.cents

code = bundle_class(Till, {}, Till())
machine = ActorMachine(Till(), load=make_class_loader(BundleImporter(), code))
led = Led()
member, neighbour = led.make(Till()), led.make(Till())
load = make_pool_class_loader(BundleImporter())
led.pool.load = lambda code, alone, plain=led.pool.load: (
    plain if code[:1] == b"\\x80" else load
)(code, alone)

def alone(method, *args):
    return unpack(machine.call(method, pack(args), Moment(1, 1)))

def upgrade():
    global code
    code = bundle_upgrade(Till, {}, code)
    alone(UPGRADE, ENCODE(code))
    led.call(member, UPGRADE, ENCODE(PooledClass(ENCODE(code), code.version, {})))
    print(alone("fee"), led.call(member, "fee"), led.call(neighbour, "fee")[1], bundle_upgrade(Till, {}, code))

if True:
    class Till:
        def fee(self):
            return FEE, self.cents

        @classmethod
        def migrate(cls, old):
            till = cls()
            till.cents = 100 * old.get("cents", 3)
            return till

upgrade()

globals()["FEE"] = 2
upgrade()
"""


@pytest.mark.slow
def test_a_new_value_reaches_the_actor_and_does_not_repeat_the_migration(tmp_path):
    (tmp_path / "script.py").write_text(UPGRADES)
    assert run(tmp_path, PYTHONPATH=os.getcwd()) == ["(1, 300) (1, 300) 3 None", "(2, 300) (2, 300) 3 None"]


SAME_PROCESS = """
from rayrdma.framework.code.bundle import bundle_class, bundle_upgrade
import cloudpickle

FEE = 1

class Item:
    def price(self, *, times=1):
        return times * FEE

class Till:
    def fees(self):
        return FEE, Item().price()

cloudpickle.loads(cloudpickle.dumps(Till()))  # as when a method returns an instance
code = bundle_class(Till, {}, Till())
print(bundle_upgrade(Till, {}, code))
globals()["FEE"] = 2
print(cloudpickle.loads(bundle_upgrade(Till, {}, code).kind)().fees())
"""


def test_a_global_counts_that_changes_in_the_process_that_created_the_actor(tmp_path):
    (tmp_path / "script.py").write_text(SAME_PROCESS)
    assert run(tmp_path) == ["None", "(2, 2)"]


LIVE_GLOBALS = """
from rayrdma.framework.core.serde.instance import pack_initial_state
from rayrdma.framework.core.serde.values import check_copyable

FEE = 1

class Item:
    def price(self):
        return FEE

class Till:
    def __init__(self):
        self.item = Item()

    def fee(self):
        return FEE

{check}(Till())  # as when an actor is created
globals()["FEE"] = 2
print(Till().fee(), Item().price())
"""


@pytest.mark.parametrize("check", ["check_copyable", "pack_initial_state"])
def test_creating_an_actor_leaves_a_scripts_classes_their_live_globals(check, tmp_path):
    (tmp_path / "script.py").write_text(LIVE_GLOBALS.format(check=check))
    assert run(tmp_path) == ["2 2"]


STATE_MODULE = """
from pathlib import Path
from rayrdma.framework.code.bundle import bundle_class, read_code, bundle_upgrade
from rayrdma.model.regions import ENCODE
import prices, till

stored = Path("code")
if not stored.exists():
    stored.write_bytes(ENCODE(bundle_class(till.Till, {}, [prices.Price()])))
upgrade = bundle_upgrade(till.Till, {}, read_code(stored.read_bytes()))
print(upgrade and upgrade.modules["prices"].text)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "differs"), [("class Price: cents = 2", True), ("class Price: cents = 1  # !", False)]
)
def test_a_module_that_only_the_state_needs_counts(tmp_path, text, differs):
    (tmp_path / "script.py").write_text(STATE_MODULE)
    (tmp_path / "till.py").write_text("class Till: ...")
    (tmp_path / "prices.py").write_text("class Price: cents = 1")
    assert run(tmp_path) == ["None"]
    (tmp_path / "prices.py").write_text(text)
    assert run(tmp_path) == [text if differs else "None"]
