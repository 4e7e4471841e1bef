"""A record arrives as it was sent, and one of another release is completed or refused."""

import contextvars
import dataclasses
import sys

import attrs
import msgspec
import pydantic
import pytest

import rayrdma
from rayrdma.framework.core.serde.calls import pack, pack_with_result
from rayrdma.framework.core.serde.references import IS_NEW_CALL
from rayrdma.framework.core.serde.values import load, load_received
from rayrdma.testing import SimulatedCluster

pytestmark = pytest.mark.versions  # constructors are read from bytecode


@dataclasses.dataclass
class Sometimes:
    tag: str = "x"
    notes: list = dataclasses.field(default_factory=list)

    def __init__(self, size):
        if size > 5:
            self.tag, self.notes = "big", []


@dataclasses.dataclass
class Always:
    tag: str = "x"

    def __init__(self, size):
        self.classify(size)

    def classify(self, size):
        if size > 5:
            self.tag = "big"
        else:
            self.tag = "small"


@pytest.mark.parametrize("size", [1, 9])
def test_a_field_that_a_constructor_sets_only_sometimes_arrives_as_it_was_sent(size):
    (received,), _ = load_received(pack([Sometimes(size)]))
    assert vars(received) == vars(Sometimes(size))


@dataclasses.dataclass
class Renaming:
    size: int = 1

    def __setattr__(self, name, value):
        object.__setattr__(self, f"_{name}", value)


def test_a_field_that_is_kept_under_another_name_arrives_as_it_was_sent():
    (received,), _ = load_received(pack([Renaming(4)]))
    assert vars(received) == {"_size": 4}


def test_a_field_that_a_constructor_always_computes_gets_no_default():
    with pytest.raises(AttributeError, match="lacks tag, which classify sets"):
        load_received(pack([Always.__new__(Always)]))


@pytest.fixture
def release(monkeypatch):
    """Return a function that replaces this module's class ``Item``, as a deployment would."""

    def define(decorator, **defaults):
        namespace = {"__module__": __name__, "__annotations__": dict.fromkeys(defaults, int), **defaults}
        cls = decorator(type("Item", (), namespace))
        monkeypatch.setattr(sys.modules[__name__], "Item", cls, raising=False)
        return cls

    return define


def test_an_item_with_slots_gets_its_new_field_after_a_restart(release):
    with SimulatedCluster() as cluster:
        queue = rayrdma.Queue(name="items")
        queue.put(release(attrs.define, size=0)(5))
        item = release(attrs.define, size=0, weight=9)
        cluster.restart()
        assert queue.get(timeout=1) == item(5, 9)


def test_a_key_with_a_field_that_a_dict_lacks_is_refused_until_a_restart(release):
    frozen = dataclasses.dataclass(frozen=True)
    with SimulatedCluster() as cluster:
        entries, item = rayrdma.Dict("entries"), release(frozen, size=0)
        entries["nested", item(5)] = "kept"
        # The simulated processes share their modules, so this stands for the next release's key.
        vars(newer := item(5))["weight"] = 1
        for use in (entries.setdefault, entries.pop, entries.get, lambda key: entries.update({key: "lost"})):
            with pytest.raises(AttributeError, match=r"Item has no field weight; .* restart the cluster"):
                use(("nested", newer))
        entries["value"] = newer
        item = release(frozen, size=0, weight=9)
        cluster.restart()
        entries["nested", item(5, 1)] = "added"
        assert [*entries.values()] == ["kept", item(5, 1), "added"]


def test_an_actor_refuses_a_slot_that_it_would_drop(release):
    newer = release(attrs.frozen, size=0, weight=9)
    packed = pack([newer(5, 1)])
    item = release(attrs.frozen, size=0)
    assert load_received(packed)[0][0] == item(5)
    context = contextvars.copy_context()
    context.run(IS_NEW_CALL.set, True)
    with pytest.raises(AttributeError, match="Item has no field weight"):
        context.run(load_received, packed)


class Price(msgspec.Struct, frozen=True):
    cents: int

    def __post_init__(self):
        msgspec.structs.force_setattr(self, "cents", 100 * self.cents)


class Parsed(msgspec.Struct, dict=True, kw_only=True):
    words: object

    def __post_init__(self):
        self.text, self.words = self.words, self.words.split()


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_copy_of_a_struct_does_not_repeat_its_post_init(pool):
    with SimulatedCluster() as cluster:
        items = rayrdma.replicated(list).options(name="items", pool=pool).remote([Price(1)])
        items.extend([Price(5), Parsed(words="a b")])
        cluster.restart()
        first, second, parsed = items.copy()
        assert (first.cents, second.cents, parsed.words, parsed.text) == (100, 500, ["a", "b"], "a b")


def test_a_struct_gets_the_default_of_a_new_field_unless_its_post_init_uses_it(monkeypatch):
    def define(post_init, *fields):
        namespace = {"__post_init__": post_init}
        cls = msgspec.defstruct("Item", ["size", *fields], module=__name__, namespace=namespace)
        monkeypatch.setattr(sys.modules[__name__], "Item", cls, raising=False)
        return cls

    def double(self):
        self.size *= 2

    packed = pack([define(double)(5)])
    define(double, ("tags", list, []), ("weight", int, 9))
    assert msgspec.structs.astuple(load_received(packed)[0][0]) == (10, [], 9)
    define(lambda self: setattr(self, "weight", self.size), ("weight", int, 9))
    with pytest.raises(AttributeError, match="lacks weight, which __post_init__ uses"):
        load_received(packed)


class User(pydantic.BaseModel):
    name: str
    role: str = "admin"


@pytest.mark.filterwarnings("ignore:The `copy` method is deprecated")
def test_a_field_that_the_sender_has_excluded_gets_no_default():
    sent = User(name="ada", role="guest").copy(exclude={"role"})
    with SimulatedCluster() as cluster:
        users, entries = rayrdma.replicated(list).options(name="users").remote(), rayrdma.Dict("entries")
        users.append(sent)
        entries["ada"] = sent
        cluster.restart()
        for user in sent, users.pop(), entries["ada"]:
            assert (vars(user), user.model_fields_set) == ({"name": "ada"}, {"name"})


def test_a_model_in_a_primitive_gets_the_default_of_a_new_field(monkeypatch):
    with SimulatedCluster() as cluster:
        entries = rayrdma.Dict("entries")
        entries["ada"] = User(name="ada")
        newer = pydantic.create_model("User", __module__=__name__, name=str, role=str, age=(int, 9))
        monkeypatch.setattr(sys.modules[__name__], "User", newer)
        cluster.restart()
        assert entries["ada"].age == 9


def test_an_older_model_in_the_arguments_of_a_callback_gets_its_default():
    older = load(pack([User(name="ada")]))
    del vars(older[0][0])["role"]
    assert load_received(pack_with_result(older, None, list))[0][0].role == "admin"


@pytest.mark.parametrize("pool", [None, "pool"])
@pytest.mark.parametrize("restarts", [0, 1], ids=["journal", "snapshot"])
@pytest.mark.parametrize(
    "record",
    [dataclasses.dataclass(frozen=True), dataclasses.dataclass(frozen=True, slots=True), attrs.frozen],
    ids=["plain", "slots", "attrs"],
)
def test_a_dict_whose_keys_have_lost_a_field_opens_once_that_is_back(release, record, restarts, pool):
    with SimulatedCluster() as cluster:
        entries, item = rayrdma.Dict("entries", pool=pool), release(record, size=0, weight=0)
        for weight in 1, 2:
            entries[item(5, weight)] = weight
        for _ in range(restarts):
            cluster.restart()
            assert len(entries) == 2
        release(record, size=0)
        with pytest.raises(
            (ImportError, rayrdma.EnvironmentProblem), match=r"keep that field, or|the fields that it had"
        ):
            cluster.restart() or entries.copy()
        item = release(record, size=0, weight=0)
        cluster.restart()
        assert entries.copy() == {item(5, 1): 1, item(5, 2): 2}
