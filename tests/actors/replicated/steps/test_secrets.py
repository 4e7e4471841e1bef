"""The stored exception of a step or a task keeps its class, its text and plain values, but no credentials."""

import dataclasses
import decimal

import aiohttp
import httpx
import pytest
import requests
from multidict import CIMultiDict, CIMultiDictProxy
from ray.exceptions import RayTaskError
from yarl import URL

from rayrdma.actors.replicated.outside.answers import failure, value_of
from rayrdma.actors.replicated.steps.answers import pack_error
from rayrdma.replication.serde.calls import unpack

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
