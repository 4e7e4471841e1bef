"""The stored exception of a step or a task keeps its class, its text and plain values, but no credentials."""

import dataclasses
import decimal
import email.message
import urllib.error

import aiohttp
import httpx
import pytest
import requests
from multidict import CIMultiDict, CIMultiDictProxy
from ray.exceptions import RayTaskError
from yarl import URL

from rayrdma.framework.core.serde.calls import unpack
from rayrdma.framework.outside.answers import failure, value_of
from rayrdma.framework.steps.answers import pack_error

ADDRESS = "http://localhost/charge"
SENT = {"Authorization": "Bearer top-secret"}
RECEIVED = {"Retry-After": "3", "Set-Cookie": "session=top-secret"}


def httpx_status():
    request = httpx.Request("POST", ADDRESS, headers=SENT, content=b"top-secret")
    return httpx.HTTPStatusError(
        "busy", request=request, response=httpx.Response(503, headers=RECEIVED, request=request)
    )


def httpx_timeout():
    return httpx.ReadTimeout("slow", request=httpx.Request("GET", f"{ADDRESS}?key=top-secret", headers=SENT))


def requests_status():
    response = requests.Response()
    response.status_code = 503
    response.headers.update(RECEIVED)
    response.request = requests.Request("POST", ADDRESS, headers=SENT, data="top-secret").prepare()
    return requests.HTTPError("busy", response=response)


def aiohttp_status():
    info = aiohttp.RequestInfo(URL(ADDRESS), "POST", CIMultiDictProxy(CIMultiDict(SENT)), URL(ADDRESS))
    return aiohttp.ClientResponseError(info, (), status=503, headers=CIMultiDictProxy(CIMultiDict(RECEIVED)))


@pytest.mark.parametrize("create", [httpx_status, httpx_timeout, requests_status, aiohttp_status])
def test_the_error_of_a_client_is_stored_without_its_credentials(create):
    error = create()
    answer = pack_error("charge", error)
    assert b"top-secret" not in answer
    with pytest.raises(type(error)) as caught:
        unpack(answer)
    assert str(caught.value) == str(error)
    if create is not httpx_timeout:
        response = getattr(caught.value, "response", caught.value)
        assert (getattr(response, "status_code", None) or response.status, response.headers["retry-after"]) == (
            503,
            "3",
        )


def test_the_error_of_a_task_is_stored_without_its_credentials():
    answer = failure(RayTaskError("charge", "Traceback", requests_status()).as_instanceof_cause())
    assert b"top-secret" not in answer
    with pytest.raises(requests.HTTPError) as caught:
        value_of(answer, 0, 1, "charge", None)
    assert caught.value.response.status_code == 503


@dataclasses.dataclass
class Payment:
    amount: decimal.Decimal


class Declined(Exception):
    pass


def test_the_users_own_values_remain():
    error = Declined(Payment(decimal.Decimal(5)))
    error.request, error.codes = httpx_status().request, {"reason": ["funds"]}
    answer = pack_error("charge", error)
    assert b"top-secret" not in answer
    with pytest.raises(Declined) as caught:
        unpack(answer)
    assert (caught.value.args, caught.value.codes) == (error.args, error.codes)


KEYED = f"{ADDRESS}?order=17&api_key=top-secret"


class PaymentClient:
    def __init__(self, **attributes):
        vars(self).update(attributes, retries=3)


def declined(**attributes):
    error = Declined("no funds")
    error.client = PaymentClient(**attributes)
    return error


def caught(function):
    with pytest.raises(Exception) as info:  # noqa: PT011
        function()
    return info.value


def with_cause():
    raise Declined("no funds") from ConnectionError(KEYED)


def requests_message():
    response = requests.Response()
    response.status_code, response.url = 401, KEYED
    return caught(response.raise_for_status)


LEAKS = {
    "urllib": lambda: urllib.error.HTTPError(KEYED, 401, "no", email.message.Message(), None),
    "requests": requests_message,
    "aiohttp": lambda: aiohttp.ClientResponseError(aiohttp.RequestInfo(URL(KEYED), "GET", {}, URL(KEYED)), ()),
    "httpx": lambda: caught(httpx.Response(401, request=httpx.Request("GET", KEYED)).raise_for_status),
    "password": lambda: ConnectionError("cannot reach postgres://shop:top-secret@localhost/shop"),
    "file name": lambda: FileNotFoundError(2, "missing", KEYED),
    "cause": lambda: caught(with_cause),
    "group": lambda: ExceptionGroup("several", [ValueError(KEYED)]),
    "client": lambda: declined(key="top-secret"),
    "headers": lambda: declined(headers=dict(SENT)),
    "variable": lambda: declined(address="http://localhost/bot-from-the-environment/send"),
    "unencodable": lambda: caught(lambda: SENT["Authorization"].replace(" ", "\u2009").encode("latin-1")),
}


@pytest.mark.parametrize("leak", LEAKS)
def test_a_key_in_a_text_or_in_the_users_client_is_masked(leak, monkeypatch):
    monkeypatch.setenv("BOT_TOKEN", "from-the-environment")
    error = LEAKS[leak]()
    of_task = RayTaskError("charge", f"Traceback\n{error}", error)
    for answer in pack_error("charge", error), failure(of_task):
        assert b"top-secret" not in answer
        assert b"from-the-environment" not in answer
    with pytest.raises(type(error)) as raised:
        unpack(pack_error("charge", error))
    assert str(raised.value) == str(error).replace("top-secret", "***")


def test_masking_changes_neither_the_live_client_nor_other_values():
    error = declined(api_key="top-secret")
    error.key, error.url = "order-2026-17", f"{ADDRESS}?order=17"
    stored = caught(lambda: unpack(pack_error("charge", error)))
    assert (error.client.api_key, vars(stored.client)) == ("top-secret", {"api_key": "***", "retries": 3})
    assert (stored.key, stored.url) == (error.key, error.url)


@pytest.mark.parametrize(
    "data",
    [
        {"next_page_token": "page-000017", "NextToken": "AAEx93kQ7bZ1"},
        f"{ADDRESS}?key=order-1&sort_key=name&page_token=p2&primary_key=17",
        {"password": "must have 8 characters", "token": "This field is required."},
        "customer_id",
    ],
)
def test_data_with_a_name_like_a_credentials_is_not_masked(data, monkeypatch):
    monkeypatch.setenv("PARTITION_KEY", "customer_id")
    monkeypatch.setenv("PRIMARY_KEY", "customer_id")
    assert caught(lambda: unpack(pack_error("charge", Declined(data)))).args == (data,)


@pytest.mark.parametrize("name", ["COSMOS_PRIMARY_KEY", "FACEBOOK_PAGE_TOKEN"])
def test_a_credential_that_resembles_data_is_masked(name, monkeypatch):
    monkeypatch.setenv(name, "C2y6yDjf5R0b")
    error = Declined("C2y6yDjf5R0b", f"{ADDRESS}?page_token=p2&key=AIzaSy93kQ7", {"password": "correct horse battery"})
    stored = caught(lambda: unpack(pack_error("charge", error)))
    assert stored.args == ("***", f"{ADDRESS}?page_token=p2&key=***", {"password": "***"})


RANDOM = "9f8Kq2LmZ07xWv41TbC5"


@pytest.mark.parametrize(
    ("variable", "error"),
    [
        (RANDOM, ValueError(f"rejected {RANDOM}")),
        (f"https://localhost/hooks/{RANDOM}", ConnectionError(f"cannot reach /hooks/{RANDOM}")),
        (f"postgres://shop:{RANDOM}@localhost", ValueError(f"wrong password {RANDOM}")),
        ("", declined(auth=RANDOM)),
        ("", ValueError(f"invalid header 'Bearer {RANDOM}'")),
        ("", ValueError(f"Incorrect key provided: sk-proj-{RANDOM}")),
    ],
)
def test_a_credential_under_any_name_is_masked(variable, error, monkeypatch):
    monkeypatch.setenv("PAYMENTS", variable)
    assert RANDOM.encode() not in pack_error("charge", error)


@pytest.mark.parametrize("data", [{"token": "identifier"}, {"order": RANDOM}, "Basic authentication-required"])
def test_an_identifier_is_not_masked(data, monkeypatch):
    monkeypatch.setenv("TENANT_ID", RANDOM)
    assert caught(lambda: unpack(pack_error("charge", Declined(data)))).args == (data,)


UUID, HASH = "3f2b8c1e-7a4d-4e9b-9c55-0d1e2f3a4b5c", "9e107d9d372bb6826bd81d3542a419d6"


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("cart", UUID),
        ("dataset", HASH),
        ("order", "01ARZ3NDEKTSV4RRFFQ69G5FAV"),
        ("orderId", RANDOM),
        ("customer", f"cus_{RANDOM}"),
        ("cache_key", "users-version-2"),
        ("application_credentials", "/etc/shop/account.json"),
        ("plan", "Basic 12-month-subscription"),
    ],
    ids=range(8),  # pytest puts the id into a variable
)
def test_the_data_in_a_variable_or_a_client_reaches_the_method(name, value, monkeypatch):
    monkeypatch.setenv(name, value)
    error = declined(**{name: value})
    error.args = (value,)
    stored = caught(lambda: unpack(pack_error("charge", error)))
    assert (stored.args, vars(stored.client)) == (error.args, vars(error.client))


@pytest.mark.parametrize("value", [UUID, HASH])
@pytest.mark.parametrize("name", ["SHOP_AUTH", "DB_PASS", "SENTRY_DSN", "API_KEY_2"])
def test_a_hexadecimal_credential_is_masked(name, value, monkeypatch):
    monkeypatch.setenv(name, value)
    assert value.encode() not in pack_error("charge", Declined(f"rejected {value}"))


@pytest.mark.parametrize("token", [UUID.replace("7a4d", "face"), UUID.replace("9c55", "abcd"), f"shop-live-{RANDOM}"])
def test_a_bearer_token_with_a_group_of_letters_is_masked(token, monkeypatch):
    monkeypatch.delenv("PYTEST_CURRENT_TEST")  # it contains the token
    assert token[-12:].encode() not in pack_error("charge", Declined(f"rejected Bearer {token}"))


def test_a_bearer_token_without_a_digit_is_masked():
    assert b"xWvTbCqLmZ" not in pack_error("charge", Declined("rejected Bearer fKqLmZ_xWvTbCqLmZ"))
