"""Each common mistake in a replicated class raises a one-line error with the one fix that applies."""

from __future__ import annotations

import copy
from collections.abc import AsyncIterator, Iterator
from typing import Any
from unittest.mock import Mock

import cloudpickle
import pytest
import ray

import rayrdma
from rayrdma.actors.objects.api.handle import Method
from rayrdma.actors.objects.api.transactions import _common_pool
from rayrdma.actors.objects.code.class_inspection import RESERVED_NAMES, methods_of
from rayrdma.actors.objects.refs.actor_ref import ActorRef
from rayrdma.actors.objects.refs.pooled_ref import PooledRef
from rayrdma.actors.objects.spec.arguments import RAY_OPTION_FIXES
from rayrdma.cli import main

REPLICATED = pytest.mark.parametrize(
    "replicated", [rayrdma.replicated, rayrdma.replicated(replicas=5)], ids=["bare", "with options"]
)
REMOTE = pytest.mark.parametrize("remote", [ray.remote, ray.remote(num_cpus=0)], ids=["bare", "with options"])
BOTH = r"^Shop has both @rayrdma\.replicated and @ray\.remote\. Remove @ray\.remote\.$"


def shop(**members: Any) -> type:
    return type("Shop", (), {"add": lambda self: 1, **members})


@REPLICATED
@REMOTE
def test_ray_remote_under_replicated(replicated: Any, remote: Any) -> None:
    with pytest.raises(rayrdma.UsageError, match=BOTH):
        replicated(remote(shop()))


@REPLICATED
@REMOTE
def test_ray_remote_above_replicated(replicated: Any, remote: Any) -> None:
    with pytest.raises(rayrdma.UsageError, match=BOTH):
        remote(replicated(shop()))


def test_a_replicated_class_can_be_inspected_copied_and_held_by_a_ray_actor() -> None:
    decorated = rayrdma.replicated(shop())
    assert not hasattr(decorated, "__func__")
    assert cloudpickle.loads(cloudpickle.dumps(decorated)).label == copy.copy(decorated).label == decorated.label
    ray.remote(shop(helper=decorated))


def test_inheriting_from_a_decorated_class() -> None:
    decorated = rayrdma.replicated(shop())
    with pytest.raises(
        TypeError, match=r"^cannot inherit from Shop, .* undecorated base class, and inherit from that\.$"
    ):

        class Outlet(decorated): ...


def test_inheriting_from_an_undecorated_class_works() -> None:
    class Outlet(shop()): ...

    assert rayrdma.replicated(Outlet)._reads == {"add": False}


@pytest.mark.parametrize("name", ["status", "stop", "join"])
def test_a_method_with_a_name_of_the_handle(name: str) -> None:
    with pytest.raises(rayrdma.UsageError) as caught:
        rayrdma.replicated(shop(**{name: lambda self: None}))
    assert str(caught.value) == f"Shop.{name} clashes with the {name}() method of every handle. Rename it."


def test_every_public_attribute_of_a_handle_is_reserved_except_upgrade() -> None:
    assert {name for name in dir(rayrdma.Handle) if not name.startswith("_")} == RESERVED_NAMES | {"upgrade"}
    assert "upgrade" in methods_of(shop(upgrade=lambda self: None))


async def coroutine(self: Any) -> None: ...


def generator(self: Any) -> Iterator[int]:
    yield 1


async def async_generator(self: Any) -> AsyncIterator[int]:
    yield 1


class Scorer:
    def __call__(self) -> None: ...


@pytest.mark.parametrize(
    ("member", "what", "fix"),
    [
        (property(len), "a property", "Replace @property with @rayrdma.read, and call it as a method"),
        (coroutine, "an async method", "Define it with def instead of async def"),
        (generator, "a generator", "Return a list instead of using yield"),
        (async_generator, "an async generator", "Define it with def, and return a list"),
        (Scorer(), "a callable Scorer object", "Rename it to _items"),
    ],
)
def test_the_error_says_what_a_refused_member_is(member: Any, what: str, fix: str) -> None:
    with pytest.raises(rayrdma.UsageError) as caught:
        rayrdma.replicated(shop(items=member))
    assert str(caught.value) == f"Shop.items is {what} and cannot be replicated. {fix}."


@pytest.mark.parametrize("option", RAY_OPTION_FIXES)
def test_an_option_of_ray(option: str) -> None:
    functions: list[Any] = [rayrdma.replicated, rayrdma.replicated(shop()).options, Method(Mock(), "add").options]
    for function in functions:
        with pytest.raises(TypeError) as caught:
            function(**{option: 1})
        assert str(caught.value).endswith(f" does not accept Ray's option {option}=. {RAY_OPTION_FIXES[option]}.")


def test_a_name_in_the_decorator() -> None:
    with pytest.raises(TypeError, match=r"name=\. Pass it .* Class\.options\(name="):
        rayrdma.replicated(name="shop")  # type: ignore[call-overload]


@REPLICATED
def test_replicated_on_a_function(replicated: Any) -> None:
    with pytest.raises(rayrdma.UsageError, match=r"but shop is a function\. Make it a method of a class"):
        replicated(shop)


def test_read_with_parentheses() -> None:
    with pytest.raises(TypeError, match=r"^@rayrdma\.read takes no options\. Remove the parentheses\.$"):
        rayrdma.read()  # type: ignore[call-arg]


@pytest.mark.parametrize(
    ("ref_class", "cause"), [(PooledRef, "'a' is in another pool"), (ActorRef, "it is stand-alone")]
)
def test_a_transaction_over_an_actor_outside_the_pool(ref_class: type, cause: str) -> None:
    first, outsider = PooledRef.__new__(PooledRef), ref_class.__new__(ref_class)
    first.spec, outsider.spec = Mock(), Mock()
    first.name, outsider.name = "a", "b"
    with pytest.raises(rayrdma.UsageError) as raised:
        _common_pool([first, outsider])
    message = str(raised.value)
    assert message.startswith(f"'b' is not in the pool of this transaction: {cause}. Create ")
    assert "with the same pool= and storage path" in message


def test_ls_without_a_path(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.delenv("RAYRDMA_STORAGE_PATH", raising=False)
    assert main(["ls"]) == 64
    assert "pass it, or set RAYRDMA_STORAGE_PATH" in capsys.readouterr().err
