"""Input for the type checkers of `tests/test_types.py`. It is never run.

A comment names the checkers that must report an error on its line. No other line may have one.
"""

from abc import ABC
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar, assert_type

import ray

import rayrdma
from rayrdma import replicated
from rayrdma.typed import blocking, direct

T = TypeVar("T")


@rayrdma.replicated
class Inventory:
    LIMIT = 10

    def __init__(self, start: int = 0) -> None:
        self.total = start

    def add(self, item: str, n: int) -> int:
        return min(n, Inventory.LIMIT)

    @rayrdma.read
    def count(self, item: str) -> int:
        return self.add(item, 0)

    @property
    def size(self) -> int:
        return self.total

    async def wait_for(self, item: str) -> str:
        return item

    def echo(self, value: T) -> T:
        return value

    @staticmethod
    def unit() -> str:
        return "kg"

    @ray.method(num_returns=2)
    def pair(self) -> tuple[int, int]:
        return 1, 2


@rayrdma.replicated(replicas=5)
class Shop(Inventory):
    def sell(self, item: str) -> bool:
        return super().add(item, -1) > self.total


class Undecorated(Inventory, ABC):
    def __init__(self) -> None:
        Inventory.__init__(self, 1)
        self.options = {"a": 1}


class Plain:
    def __init__(self, name: str) -> None:
        self.options = [name]

    def greet(self) -> str:
        return self.options[0]


@replicated
class Greeter(Plain):
    def first(self) -> str:
        return self.options[0]


@replicated()
class Prices(dict[str, float]):
    def __init__(self) -> None:
        self.options = ["net"]

    def stop(self, reason: str = "") -> int:
        return len(self.options)


@replicated
@dataclass
class Box(Generic[T]):
    value: T
    status: str = "new"

    def get(self) -> T:
        return self.value


def takes_any(handle: rayrdma.Handle, cls: rayrdma.ReplicatedClass | None = None) -> None:
    handle.anything(1).at_all()


def takes_inventory(handle: rayrdma.Handle[Inventory]) -> None:
    assert_type(direct(handle).add("apple", 3), int)


def takes_list(handles: list[rayrdma.Handle]) -> None: ...


def creates_any(cls: type) -> None:
    actor_class = replicated(replicas=5)(cls)
    actor_class.remote(1).anything()


async def valid_calls() -> None:
    inventory = Inventory.options(name="inventory").options(ttl=1).remote(start=3)
    ray.get(inventory.add.remote("apple", ray.put(3)))
    print(ray.get(inventory.add.remote("apple", 3)) + 1)  # error: pyright
    await inventory.add.remote("apple", n=3)
    inventory.add(ray.put("apple"), 3)
    inventory.add.options(timeout=1)("apple", 3)
    await inventory.add.options(timeout=1).call_async("apple", 3)
    inventory.count.on_change(print, "apple")()
    inventory.wait_for("apple").upper()
    _, _ = inventory.pair.remote()
    callback: Callable[[str, int], int] = inventory.add
    rayrdma.send(inventory.add, "apple", callback("apple", 3))
    rayrdma.transaction((inventory.add, "apple", 3))
    assert_type(inventory.status(), rayrdma.Status)
    with inventory.join() as local:
        local.count("apple")
    inventory.upgrade(Shop)
    if hasattr(inventory, "sell"):
        inventory.sell("apple")
    upgraded: rayrdma.Handle = inventory
    upgraded.sell("apple")
    inventory.__ray_ready__.remote()
    inventory.__ray_terminate__.remote()
    inventory.stop()
    rayrdma.Handle.stop(inventory)
    takes_any(inventory, Inventory.options())
    takes_inventory(Shop.remote(start=ray.put(1)))
    takes_inventory(rayrdma.get_actor("inventory"))
    assert_type(rayrdma.get_actor("inventory").anything(), Any)
    assert isinstance(Inventory.__wrapped__(1), Inventory)
    Inventory.LIMIT = 20
    Prices.options(name="prices").remote().get("apple", 0.0)
    assert_type(Box.remote(1).status(), rayrdma.Status)
    handles = [Inventory.remote(), Shop.remote()]
    takes_list(handles)
    Greeter.options(name="greeter").remote("a").first()
    Undecorated().add("apple", 3)


def views() -> None:
    inventory = direct(Inventory.remote())
    assert_type(inventory.add("apple", 3), int)
    assert_type(inventory.size, int)
    assert_type(blocking(inventory.wait_for)("apple"), str)
    assert_type(direct(Shop.options(name="shop").remote()).sell("apple"), bool)
    assert_type(direct(Shop.remote()).count("apple"), int)
    assert_type(direct(replicated(Plain).remote("a")).greet(), str)
    assert_type(direct(replicated(replicas=5)(Plain).remote("a")).greet(), str)
    assert_type(direct(rayrdma.get_actor("inventory"), Inventory).size, int)
    assert_type(direct(rayrdma.get_actor("plain"), Plain).greet(), str)
    inventory.add("apple", "3")  # error: mypy, pyright
    inventory.remove("apple")  # error: mypy, pyright
    takes_inventory(Prices.remote())  # error: mypy, pyright
    blocking(inventory.wait_for)(3)  # error: mypy, pyright


async def handles(annotated: rayrdma.Handle[Inventory]) -> None:
    """pyright sees these results as Any, so it rejects each `assert_type`."""
    inventory = Inventory.remote()
    assert_type(inventory.add("apple", 3), int)  # error: pyright
    assert_type(annotated.count("apple"), int)  # error: pyright
    assert_type(inventory.size, int)  # error: pyright
    assert_type(inventory.wait_for("apple"), str)  # error: pyright
    assert_type(await inventory.wait_for.call_async("apple"), str)  # error: pyright
    assert_type(inventory.add.options(timeout=1)("apple", 3), int)  # error: pyright
    assert_type(inventory.echo(b""), bytes)  # error: pyright
    assert_type(inventory.unit(), str)  # error: pyright
    assert_type(Shop.options(name="shop").remote().sell("apple"), bool)  # error: pyright
    assert_type(replicated(Plain).remote("a").greet(), str)  # error: pyright
    assert_type(Prices.remote().get("apple"), float | None)  # error: pyright
    assert_type(Prices.remote().stop("closed"), int)  # error: pyright
    inventory.add("apple", "3")  # error: mypy
    inventory.add.remote("apple")  # error: mypy
    await inventory.add.call_async(3, 3)  # error: mypy
    inventory.remove("apple")  # error: mypy
    print(inventory.total)  # error: mypy
    Inventory.remote("3")  # error: mypy
    Shop.options(name="shop").remote(begin=3)  # error: mypy
    Box.remote()  # error: mypy
    replicated(Plain).remote()  # error: mypy
    Inventory.options(name=3)  # error: mypy, pyright


@rayrdma.step
def save(row: str) -> int:
    return len(row)


@rayrdma.step
async def fetch(url: str) -> bytes:
    return url.encode()


async def steps() -> None:
    assert_type(save("row"), int)
    assert_type(await fetch("url"), bytes)
    assert_type(await save.remote("row"), int)
    assert_type(await fetch.remote(url="url"), bytes)
    save(3)  # error: mypy, pyright
    fetch.remote()  # error: mypy, pyright
