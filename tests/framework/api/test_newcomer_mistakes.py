"""Each common mistake in a replicated class raises a one-line error with the one fix that applies."""

from __future__ import annotations

import asyncio
import copy
from typing import Any
from unittest.mock import Mock

import cloudpickle
import pytest
import ray

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.api.transactions import _common_pool
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.pooled_ref import PooledRef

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


def test_inheriting_from_an_undecorated_class_works() -> None:
    class Outlet(shop()): ...

    assert rayrdma.replicated(Outlet)._reads == {"add": False}


async def coroutine(self: Any) -> None: ...


@pytest.mark.parametrize(("option", "remedy"), [({"pool": "shops"}, "pool="), ({"atomic": True}, "atomic=True")])
def test_an_async_method_needs_a_stand_alone_actor_without_rollbacks(option: dict[str, Any], remedy: str) -> None:
    with pytest.raises(rayrdma.UsageError, match=rf"^Shop has async methods, .* without {remedy}\.$"):
        rayrdma.replicated(**option)(shop(items=coroutine))


def test_an_async_read() -> None:
    async def items(self: Any) -> None: ...

    with pytest.raises(rayrdma.UsageError, match=r"^Shop.items is async, .* Remove @rayrdma.read from it\.$"):
        rayrdma.replicated(shop(items=rayrdma.read(items)))


GLOBAL_LOCK = asyncio.Lock()


def test_an_asyncio_lock_as_a_global() -> None:
    async def items(self: Any) -> None:
        await GLOBAL_LOCK.acquire()

    with pytest.raises(rayrdma.UsageError, match=r"^Shop.items uses the global GLOBAL_LOCK, .* Keep it in self\.$"):
        rayrdma.replicated(shop(items=items))


def test_an_asyncio_lock_as_a_class_attribute() -> None:
    with pytest.raises(rayrdma.UsageError, match=r"^Shop.lock is a class attribute, .* Set it in __init__\.$"):
        rayrdma.replicated(shop(items=coroutine, lock=asyncio.Lock()))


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
