"""The code of an object's class travels with it, and nothing that is deployed later changes what its replicas do."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from rayrdma.framework.core.consensus.interface import CodeUnavailable
from rayrdma.framework.hosting.gateway import Gateway
from rayrdma.framework.spec.status import NOT_PARTICIPATING, ReplicaStatus

CLASS = """
import helpers
try:
    from .helpers import CENTS as UNIT
except ImportError:
    from helpers import CENTS as UNIT

RATE = 1
if True:
    LOW, HIGH = 0, 9

class Settings:
    def __getattr__(self, name):
        return {"currency": "EUR"}[name]

SETTINGS = Settings()
CHECKS = {name: {"a": lambda: 1, "b": lambda: 2, "c": lambda: 3}[name] for name in {"a", "b", "c"}}  # in any order

class Payments:
    def __init__(self):
        self.total = 0

    def pay(self, amount):
        \"\"\"Returns what was paid so far.\"\"\"
        assert amount > 0
        self.total += helpers.rounded(amount) * RATE
        return self.total

    def currency(self, unit=5):
        CHECKS["a"]()
        self.asked = SETTINGS.currency, unit, UNIT, HIGH
"""
HELPERS = "CENTS = 100\ndef rounded(amount): return amount\n"
SAME = {
    "what was paid": "all that was paid",
    "currency(self, unit=5):": "currency(self, unit=5):\n        'Notes it.'",
    "(self, amount):": "(self, amount):  # in cents",
    "RATE = 1": "\n\nRATE = 1",
}
OTHER = {
    "RATE = 1": "RATE = 2",
    "0, 9": "0, 8",
    "unit=5": "unit=6",
    "class Payments:": "class Payments(dict):",
    "amount > 0": "amount >= 0",
    "self.total = 0": "self.total = 1",
    "return self.total\n": "return self.total\n\n    def refund(self): ...\n",
    "import helpers\n": "import helpers, textwrap\n",
}
CHECK = """
import sys
from types import SimpleNamespace

import payments
from rayrdma.framework.code.bundle import bundle_class

kind = getattr(payments.Payments, "_kind", payments.Payments)
print(bundle_class(kind, {}).version, sorted(bundle_class(kind, {}).modules))
"""


def run(folder: Path, *program: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-B", *program], cwd=folder, capture_output=True, text=True, check=False)


def told(folder: Path, program: str) -> str:
    """What a program prints that may tell nobody of an error."""
    (folder / "program.py").write_text(program)
    ended = run(folder, "program.py")
    assert not ended.stderr
    return ended.stdout


@pytest.mark.slow
def test_another_version_is_told_from_the_same_one_written_otherwise(tmp_path: Path) -> None:
    (tmp_path / "helpers.py").write_text(HELPERS)
    (tmp_path / "payments.py").write_text(CLASS)
    version = told(tmp_path, CHECK)
    assert version.endswith("['helpers', 'payments']\n")
    for old, new in SAME.items():
        assert old in CLASS
        (tmp_path / "payments.py").write_text(CLASS.replace(old, new))
        assert told(tmp_path, CHECK) == version
    for old, new in OTHER.items():
        assert old in CLASS
        (tmp_path / "payments.py").write_text(CLASS.replace(old, new))
        assert told(tmp_path, CHECK) != version, new
    (tmp_path / "payments.py").write_text(CLASS)
    (tmp_path / "helpers.py").write_text(HELPERS.replace("100", "1"))
    assert told(tmp_path, CHECK) != version


@pytest.mark.slow
def test_a_class_of_a_script_is_told_from_another_version(tmp_path: Path) -> None:
    """It is compared with what it uses of the script, and not with the rest."""
    (tmp_path / "helpers.py").write_text(HELPERS)
    show = "\nfrom rayrdma.framework.code.bundle import bundle_class\ncode = bundle_class(Payments, {})\n"
    script = CLASS.replace(".helpers", "helpers") + show + "print(code.version, *code.modules)"
    version = told(tmp_path, script)
    assert version.endswith(" helpers\n")
    assert told(tmp_path, script + "\nREST = 1") == version
    for old in ("RATE = 1", "unit=5", "amount > 0"):
        assert told(tmp_path, script.replace(old, OTHER[old])) != version, old


TYPED = """
from rayrdma.framework.code.bundle import bundle_class

RATE = 1

def value(amount):
    return RATE * amount

class Payments:
    unit = 5

    def add(self, amount):
        return value(amount) if amount in {"one", "two", "three"} else self.unit

def priced(price):
    class Payments:
        def add(self, amount):
            return price
    return Payments

print(bundle_class(Payments, {}).version, bundle_class(priced(1), {}).version, bundle_class(priced(2), {}).version)
"""


@pytest.mark.slow
def test_a_class_that_was_typed_in_is_told_from_another_version(tmp_path: Path) -> None:
    """Nobody has the text of that, nor of the values that a class got where it was made."""
    versions = {(run(tmp_path, "-c", TYPED).stdout, run(tmp_path, "-c", TYPED).stdout)}
    for old, new in ("RATE = 1", "RATE = 2"), ("RATE * amount", "RATE + amount"), ("unit = 5", "unit = 6"):
        versions.add((run(tmp_path, "-c", TYPED.replace(old, new)).stdout,) * 2)
    assert len(versions) == 4
    assert all(first == again and len(set(first.split())) == 3 for first, again in versions)


PACKAGE = {
    "shops/one/__init__.py": "from .kinds import Kind\n",
    "shops/one/kinds.py": "import enum\nclass Kind(enum.Enum):\n    FRUIT = 1\n",
    "shops/one/shop.py": """
from dataclasses import dataclass
import networkx
from . import Kind
import rayrdma

@dataclass
class Item:
    price: int

class Shop:
    def __init__(self):
        self.items = {Kind.FRUIT: Item(3)}
    def total(self):
        import later
        return later.total(self.items.values())

@rayrdma.replicated()
class Decorated(Shop): ...
""",
    "later.py": "def total(items): return sum(item.price for item in items)\n",
}
TRAVELS = """
import sys
from pathlib import Path
import cloudpickle
from rayrdma.framework.code.bundle import bundle_class
from rayrdma.framework.code.importer import BundleImporter

modules = BundleImporter()
if len(sys.argv) == 1:
    from shops.one.shop import Decorated, Shop
    for kind in Shop, Decorated._kind:
        code = bundle_class(kind, {}, kind())
        print(sorted(code.modules))
        Path(kind.__name__).write_bytes(cloudpickle.dumps((code, cloudpickle.dumps(kind()))))
else:
    for name in "Shop", "Decorated":
        code, first = cloudpickle.loads(Path(name).read_bytes())
        modules.use(code)
        shop = cloudpickle.loads(first)
        print(shop.total(), cloudpickle.loads(code.kind) is type(shop))
"""


@pytest.mark.slow
def test_the_modules_of_a_class_travel_with_it(tmp_path: Path) -> None:
    """Those that it needs, also in a package without __init__.py, or not yet imported; nothing that is installed."""
    for file, text in PACKAGE.items():
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_text(text)
    needed = ["later", "shops", "shops.one", "shops.one.kinds", "shops.one.shop"]
    assert told(tmp_path, TRAVELS) == f"{needed}\n" * 2
    for file in PACKAGE:
        (tmp_path / file).write_text("raise ImportError('another version')\n")
    ended = run(tmp_path, "program.py", "load")
    assert (ended.stdout, ended.stderr) == ("3 True\n3 True\n", "")


CHANGED = """
import time
from pathlib import Path
import payments
from rayrdma.framework.code.bundle import bundle_class

file = Path("payments.py")
text = file.read_text()
file.write_text("# " + text)
bundle_class(payments.Payments, {})
file.write_text(text.replace({old!r}, {new!r}))
try:
    bundle_class(payments.Payments, {})
except Exception as error:
    print(error)
"""


SHOP = """
import enum, rayrdma

class Status(enum.Enum):
    PAID = 1

@rayrdma.replicated
class Shop:
    def sell(self, number):
        return number
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("RATE = 1", "RATE = 2"),
        ("amount > 0", "amount >= 0"),
        ("class P", "class (P"),
        ("PAID = 1", "PAID = 1\n    SENT = 2"),
        ("return number", "return -number"),
    ],
)
def test_a_file_that_was_changed_after_its_import_is_noticed(tmp_path: Path, old: str, new: str) -> None:
    (tmp_path / "helpers.py").write_text(HELPERS)
    (tmp_path / "payments.py").write_text("\n" + CLASS + SHOP)
    assert "payments.py was changed after this process imported it" in told(
        tmp_path, CHANGED.replace("{old!r}", repr(old)).replace("{new!r}", repr(new))
    )


SOURCELESS = """
import sys, types
import cloudpickle
from rayrdma.framework.code.bundle import bundle_class

made = types.ModuleType("made")
exec("RATE = 2\\nclass Shop:\\n    def total(self): return RATE", vars(made))
sys.modules["made"] = made
code = bundle_class(made.Shop, {})
del sys.modules["made"]
print(cloudpickle.loads(code.kind)().total())
"""


def test_a_class_without_source_travels_as_it_is_in_memory(tmp_path: Path) -> None:
    assert told(tmp_path, SOURCELESS) == "2\n"


EXTENDS = """
import networkx

class Payments(networkx.Graph):
    def way(self, start, end):
        return networkx.shortest_path(self, start, end), networkx.__version__
"""


@pytest.mark.slow
def test_an_installed_package_stays_where_it_is(tmp_path: Path) -> None:
    (tmp_path / "payments.py").write_text(EXTENDS)
    assert told(tmp_path, CHECK).endswith(" ['payments']\n")


def test_callers_are_told_of_other_code_only_if_nobody_else_can_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    gateway = Gateway.__new__(Gateway)
    gateway._exclusion_reason = "another version"
    out = ReplicaStatus(NOT_PARTICIPATING, 1, False, 0, 0.0, (), gateway._exclusion_reason)
    gateway._name, gateway._spec = "payments", None
    monkeypatch.setattr(f"{Gateway.__module__}.query_replicas", lambda name, spec: {"payments": [out]})
    # a process that has joined the object
    gateway._log_directory = SimpleNamespace(membership=SimpleNamespace(alive=lambda: iter([0])))
    gateway.expect_replica()
    gateway._log_directory = SimpleNamespace(membership=SimpleNamespace(alive=lambda: iter([])))
    with pytest.raises(CodeUnavailable, match=r"^another version$"):
        gateway.expect_replica()


LATER = """
import sys
import ray
import rayrdma
from payments import Payments

ray.init(sys.argv[1], log_to_driver=False, logging_level="error")
payments = rayrdma.replicated()(Payments).options(name="payments", get_if_exists=True).remote()
print("paid", payments.pay(2))
payments.upgrade(Payments)
print("paid", payments.pay(2), "owed", payments.owed())
with payments.join() as local:
    print("paid", local.pay(2), local.status().trouble)
"""
DEPLOYS = """
import os, signal, subprocess, sys
from pathlib import Path

import ray
import rayrdma
from payments import Payments
from rayrdma.system.ray_support.cluster import ray_session

with ray_session(), open("told", "w") as told:
    payments = rayrdma.replicated()(Payments).options(name="payments").remote()
    replicas = lambda: {replica.pid for replica in payments.status().replicas.values() if replica}
    killed = 0
    source = Path("payments.py")
    source.write_text(source.read_text().replace("* RATE", "* RATE // 2") + "    def owed(self): return -self.total\\n")
    for _ in range(4):
        while len(replicas()) < 3 or killed in replicas():
            pass
        print("paid", ray.get([payments.pay.remote(1) for _ in range(30)])[-1], file=told)
        while (leader := payments.status().leader) is None:
            pass
        killed = leader.pid
        os.kill(killed, signal.SIGKILL)
    while len(replicas()) < 3 or killed in replicas():
        pass
    print([replica.trouble for replica in payments.status().replicas.values()], file=told)
    with payments.join() as local:
        local.pay(1)
        program = [sys.executable, "later.py", ray.get_runtime_context().gcs_address]
        later = subprocess.run(program, capture_output=True, text=True)
        print(later.stdout + later.stderr, file=told, end="")
        print("paid", local.pay(2), local.status().trouble.partition("replica: ")[2], file=told)
    print("owed", payments.owed(), file=told)
    try:
        payments.join()
    except rayrdma.EnvironmentProblem as error:
        print(type(error).__name__, file=told)
    payments.stop()
"""


@pytest.mark.slow
@pytest.mark.live
def test_a_deployment_changes_nothing_that_an_object_does(private: tuple[str, Path], tmp_path: Path) -> None:
    (tmp_path / "helpers.py").write_text(HELPERS)
    (tmp_path / "payments.py").write_text(CLASS)
    (tmp_path / "deploys.py").write_text(DEPLOYS)
    (tmp_path / "later.py").write_text(LATER)
    ended = run(tmp_path, "deploys.py")
    assert (tmp_path / "told").exists(), ended.stderr
    assert (tmp_path / "told").read_text().splitlines() == [
        *(f"paid {sum}" for sum in (30, 60, 90, 120)),
        "['', '', '']",
        "paid 123",
        "paid 124 owed -124",
        "paid 125 ",
        "'payments' runs a different version of Payments, or of its module, than this program. To deploy this "
        "version, call upgrade(Payments) on its handle.",
        "paid 126 its module payments differs from the actor's; deploy the actor's version to this process, or call "
        "upgrade() on the actor",
        "owed -126",
        "CodeUnavailable",
    ], ended.stderr


@pytest.mark.sampled
@pytest.mark.parametrize("change", ["class Shop:\n def total(self): return 2", "def rate(): return 2", "RATE = 2"])
def test_what_a_script_defines_again_is_another_version(change: str, tmp_path: Path) -> None:
    """Else an upgrade to it would do nothing."""
    first = "RATE = 1\ndef rate(): return RATE\nclass Shop:\n def total(self): return rate()"
    show = "print(bundle_class(Shop, {}).version)"
    lines = "from rayrdma.framework.code.bundle import bundle_class", first, show, change, show, show
    (tmp_path / "script.py").write_text("\n".join(lines))
    before, after, again = subprocess.check_output([sys.executable, tmp_path / "script.py"]).split()
    assert before != after == again
