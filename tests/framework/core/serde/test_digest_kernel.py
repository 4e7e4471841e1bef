"""The digest's kernel computes the values that releases have stored, and behaves like Python code while it runs."""

import sys
from collections import OrderedDict, deque, namedtuple
from dataclasses import dataclass
from decimal import Decimal
from random import Random
from typing import Any
from zlib import crc32

import pydantic
import pytest

from rayrdma.framework.core.serde import digest as digests
from rayrdma.framework.core.serde.decimal_settings import DECIMAL_ATTRIBUTE
from rayrdma.framework.core.serde.digest import decompose_part, digest
from tests.framework.core.serde.reference_digest import reference_digest

Point = namedtuple("Point", "x y")


class Plain:
    def __init__(self, **attributes):
        vars(self).update(attributes)


class WithState(Plain):
    def __getstate__(self):
        return self.state


@dataclass(slots=True)
class Slotted:
    content: Any


@dataclass(slots=True, frozen=True)
class Frozen:
    content: Any


class Model(pydantic.BaseModel):
    content: Any
    unset: int = 0


def random_scalar(random: Random) -> Any:
    integer = random.choice((1, -1)) * 2 ** random.choice((0, 15, 31, 32, 45, 60, 63, 64, 99)) + random.randint(-1, 1)
    text = random.choice("aé€😀\0\ud800") * random.randrange(300)
    special = random.choice((None, True, False, -0.0, float("nan"), 1j, "", b""))
    return random.choice((integer, text, special, random.random(), random.randbytes(random.randrange(300))))


def random_value(random: Random) -> Any:
    """Return a value with shared parts and cycles."""
    parts: list[Any] = [[], Plain(), Plain, len, Decimal(1), bytearray(3)]
    for _ in range(random.randrange(1, 20)):
        scalars = [random_scalar(random) for _ in range(random.choice((0, 1, 2, 3, 50, 99, 100, 101, 200)))]
        items = scalars + random.choices(parts, k=random.randrange(4))
        random.shuffle(items)
        named = {f"a{index}": item for index, item in enumerate(items)}
        members = {*scalars, *(Plain(item=item) for item in items[:3]), tuple(scalars)}
        containers = items, tuple(items), named, members, frozenset(scalars), dict.fromkeys(members, parts[-1])
        instances = Plain(**named), Slotted(items), Frozen(items), Model(content=items), Point(items, 1)
        state = random.choice((*containers, None, 0, {DECIMAL_ATTRIBUTE: 1}))
        parts.append(random.choice((*containers, *instances, WithState(state=state), deque(items), OrderedDict(named))))
    parts[0].append(random.choice(parts))
    return parts[-random.randint(1, 9) :]


def with_checksums(part):
    tag, content = decompose_part(part)
    if bytes in map(type, content):
        content = [crc32(each) if type(each) is bytes else each for each in content]
    return tag, content


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(5))
def test_random_values_have_the_references_digests(seed, monkeypatch):
    random = Random(seed)
    values = [random_value(random) for _ in range(20)]
    found = [(digest(each), digest(each, decompose_part), digest(each, replace_bytes=crc32)) for each in values]
    monkeypatch.setattr(digests, "_names_if_plain", lambda kind: ())
    openers = decompose_part, decompose_part, with_checksums
    assert found == [tuple(reference_digest(each, opener) for opener in openers) for each in values]


def test_large_and_deep_values_have_the_references_digests():
    chain = []
    for _ in range(150):
        chain = [chain]
    every_size = [[bytes(size)] for size in range(300)]
    for value in chain, every_size, bytes(2 << 20), [[index % 9_000] for index in range(25_000)]:
        assert digest(value) == reference_digest(value, decompose_part)


def test_a_digest_keeps_no_reference_even_if_it_fails():
    text, data, state = "x" * 5_000, bytes(9), {"a": 1}
    parts = [text, data, state, {text, data}, WithState(state=state), Frozen(state), deque([text])]
    counts = [*map(sys.getrefcount, parts)]
    digest(parts, replace_bytes=crc32)
    with pytest.raises(AttributeError):
        digest([parts, [WithState()]])
    assert [*map(sys.getrefcount, parts)] == counts


@pytest.mark.parametrize("container", [list, set, dict.fromkeys])
def test_a_long_digest_can_be_interrupted(container, monkeypatch):
    monkeypatch.setattr(digests, "_pause", sys.exit)
    with pytest.raises(SystemExit):
        digest(container(range(10_000)))


@pytest.mark.parametrize("container", [list, set, dict.fromkeys])
def test_another_thread_may_empty_a_container_during_its_digest(container, monkeypatch):
    value = container((index,) for index in range(10_000))
    monkeypatch.setattr(digests, "_pause", value.clear)
    digest(value)
    assert not value
