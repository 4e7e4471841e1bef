"""Test the shop on a simulated cluster, without Ray: pytest examples/shop"""

import asyncio
from unittest.mock import ANY, AsyncMock

import httpx
import pytest
from shop import payments, providers
from shop.catalog import load_catalog
from shop.models import Cart, Stage
from shop.service import APPROVAL_TIMEOUT_S, Shop

DAY_S = 24 * 3600
BOOKS = Cart(items={"book": 2})
DESK = Cart(items={"desk": 1})


@pytest.fixture
def charge(simulated_cluster):
    """A mock that runs in place of the payment step."""
    mock = AsyncMock(side_effect=lambda order_id, cents, key: cents)
    simulated_cluster.replace_step(payments.charge, mock)
    return mock


@pytest.fixture
def shop(simulated_cluster, charge, tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP_PROVIDERS_DIR", str(tmp_path))
    return Shop.options(name="shop").remote(load_catalog(), remind_every_s=DAY_S)


def requests_to(provider):
    return [request.body for request in providers.read_requests() if request.provider == provider]


def test_an_order_that_is_placed_twice_is_charged_once(shop, charge):
    shop.place("ada-1", BOOKS)
    shop.place("ada-1", BOOKS)
    assert shop.wait("ada-1").stage is Stage.SHIPPED
    charge.assert_called_once_with("ada-1", 2890, ANY)


def test_a_payment_in_flight_is_repeated_with_the_same_key(shop, charge, simulated_cluster):
    async def charge_slowly(order_id, cents, key):
        await asyncio.sleep(20)
        return cents

    charge.side_effect = charge_slowly
    shop.place("ada-1", BOOKS)
    simulated_cluster.advance(1)
    simulated_cluster.kill_leader(shop)
    assert shop.wait("ada-1").stage is Stage.SHIPPED
    first, repeat = charge.call_args_list
    assert repeat == first


def test_an_order_waits_for_approval_through_a_kill_and_a_restart(shop, charge, simulated_cluster):
    assert shop.place("bob-1", DESK).stage is Stage.WAITING
    simulated_cluster.kill_leader(shop)
    simulated_cluster.restart()
    charge.assert_not_called()
    shop.decide("bob-1", approved=True)
    order = shop.wait("bob-1")
    assert (order.stage, order.charged_cents) == (Stage.SHIPPED, shop.quote(DESK))
    assert requests_to("carrier") == [{"grams": 28000, "postage_cents": 490}]


def test_an_order_without_approval_is_not_charged(shop, charge, simulated_cluster):
    shop.place("rejected", DESK)
    shop.place("forgotten", DESK)
    shop.decide("rejected", approved=False)
    simulated_cluster.advance(APPROVAL_TIMEOUT_S + 1)
    assert [order.stage for order in shop.list_orders()] == [Stage.REJECTED, Stage.EXPIRED]
    assert requests_to("mail")[0] == {"text": "Orders that wait for approval: 1"}
    charge.assert_not_called()


def test_an_order_is_not_shipped_if_its_payment_fails(shop, charge):
    charge.side_effect = httpx.ConnectError("the service is down")
    shop.place("ada-1", BOOKS)
    order = shop.wait("ada-1")
    assert (order.stage, order.error) == (Stage.FAILED, "ConnectError: the service is down")
    assert requests_to("carrier") == []


def test_an_order_fails_if_its_carrier_does(shop, monkeypatch):
    monkeypatch.setenv("SHOP_PROVIDERS_DIR", "/dev/null")
    shop.place("ada-1", BOOKS)
    order = shop.wait("ada-1")
    assert (order.stage, order.charged_cents) == (Stage.FAILED, 2890)
    assert "NotADirectoryError" in order.error


def test_bad_requests_change_nothing(shop):
    shop.place("ada-1", BOOKS)
    with pytest.raises(ValueError, match="the catalog has no piano"):
        shop.place("ada-2", Cart(items={"piano": 1}))
    with pytest.raises(ValueError, match="exists with other items"):
        shop.place("ada-1", DESK)
    with pytest.raises(ValueError, match="does not wait for approval"):
        shop.decide("ada-1", approved=False)
    assert [order.cart for order in shop.list_orders()] == [BOOKS]
