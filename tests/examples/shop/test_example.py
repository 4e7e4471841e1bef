"""The shop's own tests pass outside the checkout, and its payment service honours idempotency keys."""

import sys
import uuid

import httpx

from rayrdma.laboratory.bench.ports import free_port
from tests.commands import succeed
from tests.examples.shop.payments import payment_service
from tests.examples.shop.releases import Release, read_requests


def test_the_shops_tests_pass_on_a_simulated_cluster(tmp_path):
    succeed(sys.executable, "-m", "pytest", "-W", "error", cwd=Release().write(tmp_path))


def test_the_payment_service_remembers_a_key_across_its_restart(tmp_path):
    key = str(uuid.uuid4())
    port = free_port()
    url = f"http://127.0.0.1:{port}/charges"
    for cents in 100, 200:
        payment = {"order": "ada-1", "cents": cents}
        with payment_service(tmp_path, port):
            assert httpx.post(url, json=payment).status_code == 400
            assert httpx.post(url, json=payment, headers={"Idempotency-Key": key}).json()["cents"] == 100
    assert [request["key"] for request in read_requests(tmp_path)["payment", "ada-1"]] == [key, key]
