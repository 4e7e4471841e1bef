"""A constructor is refused if it changes a variable that the replicas import again, and that its methods use."""

import copy

import pytest

import rayrdma
from rayrdma.framework.construction.constructor import construct
from tests.framework.code import test_shared_variables as this_module


class Config:
    def __init__(self):
        self.rate = 1

    def set_rate(self, rate):
        self.rate = rate


REGISTRY = {}
NESTED = {"limits": [1]}
ROWS = [[0] for _ in range(2000)]
CONFIG = Config()
MODELS = {}
CREATED = []
price_cache = {}


def register(name):
    REGISTRY[name] = 1


def registered():
    return [*REGISTRY]


def load(name):
    return MODELS.setdefault(name, name.upper())


class Items:
    items = []  # noqa: RUF012
    size = 0

    def __init__(self):
        Items.items.append(1)

    def get(self):
        return self.items, self.size


class ThroughSelf(Items):
    def __init__(self):
        self._fill()

    def _fill(self):
        self.items.append(1)


class Assigning(Items):
    def __init__(self):
        Items.size = 3


class Registering:
    def __init__(self):
        REGISTRY["a"] = 1

    def get(self):
        return registered()


class ThroughHelper(Registering):
    def __init__(self):
        register("a")


class ThroughModule(Registering):
    def __init__(self):
        this_module.REGISTRY["a"] = 1


class Nested:
    def __init__(self):
        NESTED["limits"][0] = 2

    @property
    def limits(self):
        return NESTED["limits"]


class ChangingLastRow:
    def __init__(self):
        ROWS[-1][0] = 1

    def get(self):
        return ROWS[-1]


class Configuring:
    def __init__(self):
        CONFIG.set_rate(2)

    def get(self):
        return CONFIG.rate


@rayrdma.replicated
class Decorated:
    def __init__(self):
        REGISTRY["a"] = 1  # this function's copy of the variable is shipped, but not the helper's

    def get(self):
        return registered()


REFUSED = {
    Items: "Items.items",
    ThroughSelf: "Items.items",
    Assigning: "Items.size",
    Registering: "the global REGISTRY",
    ThroughHelper: "the global REGISTRY",
    ThroughModule: "the global REGISTRY",
    Decorated.__wrapped__: "the global REGISTRY",
    Nested: "the global NESTED",
    ChangingLastRow: "the global ROWS",
    Configuring: "the global CONFIG",
}


@pytest.mark.parametrize("cls", REFUSED)
def test_a_change_that_the_methods_would_miss_is_refused_and_undone(cls):
    def read():
        return copy.deepcopy([REGISTRY, NESTED, ROWS, vars(CONFIG), Items.items, Items.size])

    before = read()
    with pytest.raises(rayrdma.UsageError, match=f"__init__ changes {REFUSED[cls]}, .* keep that value in self"):
        construct(cls, (), {})
    assert read() == before


class Harmless:
    def __init__(self):
        self.model, self.limits = load("a"), [*NESTED["limits"]]
        price_cache["a"] = 1
        CREATED.append(1)

    def get(self):
        return load("a"), price_cache.get("a"), NESTED


def test_caches_and_variables_that_no_method_uses_are_allowed():
    construct(Harmless, (), {})


SHIPPED = {}


@rayrdma.replicated
class Shipped:
    items = []  # noqa: RUF012

    def __init__(self):
        SHIPPED["a"] = 1
        self.items.append(1)

    def get(self):
        return SHIPPED, self.items[:1]


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_decorated_class_takes_its_own_variables_along(world, pool):
    assert Shipped.options(pool=pool).remote().get() == ({"a": 1}, [1])
