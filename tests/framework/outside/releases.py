"""Releases of the package ``bazaar``, each in a directory of its own. Release N charges N times the amount."""

ORDERS = """
import ray, rayrdma
from bazaar import models, steps

@rayrdma.replicated
class Orders:
    def __init__(self):
        self.calls = {}
        self.receipts = []

    def start(self, key, step, *args, **options):
        self.calls[key] = getattr(steps, step).options(**options).remote(*args)

    def start_charge(self, key, gate):
        self.start(key, "charge", models.Order(amount=10), gate)

    def result(self, key):
        if ray.wait([self.calls[key]], timeout=0)[0]:
            value = ray.get(self.calls[key])
            return value.amount if isinstance(value, models.Order) else value

    def cancel(self, key):
        ray.cancel(self.calls[key])

    def block(self, step, *args, **options):
        return ray.get(getattr(steps, step).options(**options).remote(*args))

    def hire(self, name):
        return ray.get(steps.Clerk.options(name=name).remote().total.remote())

    def find(self, name):
        self.calls[name] = ray.get_actor(name).total.remote()

    def send(self, after=0):
        rayrdma.send(steps.charge, models.Order(amount=10), after=after, then=self.receive)

    def receive(self, order):
        self.receipts.append(order.amount if isinstance(order, models.Order) else repr(order))

    def received(self):
        return self.receipts
"""
MODELS = """
import pydantic

class Order(pydantic.BaseModel):
    amount: int
"""
STEPS = """
import os, time, ray
from bazaar import models, prices, RELEASE_MODULE as tariff

@ray.remote(num_cpus=0)
def charge(order, gate="/", number=0):
    while not os.path.exists(gate):
        time.sleep(0.2)
    assert type(order) is models.Order and tariff.FACTOR == prices.total(1)
    return models.Order(amount=prices.total(order.amount))

@ray.remote(num_cpus=0)
def total():
    return prices.total(10)

@ray.remote(num_cpus=0)
def nested():
    return ray.get(total.remote())

@ray.remote(num_cpus=0, runtime_env={"env_vars": {"OWN": "default"}})
def setting(name):
    return os.environ[name], prices.total(10)

@ray.remote(num_cpus=0)
def can_import(name):
    try:
        return bool(__import__(name))
    except ModuleNotFoundError:
        return False

@ray.remote(num_cpus=0)
def ask(name):
    return ray.get(ray.get_actor(name).total.remote())

@ray.remote(num_cpus=0)
def found_branch():
    import rayrdma
    branch = rayrdma.replicated(replicas=1)(Branch).remote()
    try:
        return branch.total()
    finally:
        branch.stop(delete=True)

class Branch:
    def total(self):
        from bazaar import lazy
        return lazy.FACTOR, ray.get(total.remote())

@ray.remote(num_cpus=0)
class Clerk:
    def total(self):
        return prices.total(10)
"""
DATA_STEPS = """
from importlib.resources import files
from pathlib import Path

CATALOG = Path(__file__).parent / "catalog.txt"

@ray.remote(num_cpus=0)
def read(gate="/"):
    while not os.path.exists(gate):
        time.sleep(0.2)
    paths = CATALOG, Path(__file__).with_name("catalog.txt"), files("bazaar") / "catalog.txt"
    return [path.read_text() for path in paths]
"""


def write_release(folder, number, catalog=None, more_steps="", renamed=("", "")):
    """Write a release, which has one module that no other has, and return its directory."""
    package = folder / "bazaar"
    package.mkdir(parents=True)
    steps = STEPS.replace("RELEASE_MODULE", f"tariff_{number}") + (DATA_STEPS if catalog else "") + more_steps
    modules = {"__init__": "", "orders": ORDERS, "models": MODELS, "steps": steps}
    modules["prices"] = f"def total(amount): return amount * {number}"
    modules["lazy"] = modules[f"tariff_{number}"] = f"FACTOR = {number}"
    for name, text in modules.items():
        (package / f"{name.replace(*renamed)}.py").write_text(text.replace(*renamed))
    if catalog:
        (package / "catalog.txt").write_text(catalog)
    return folder
