"""The shop's own tests pass outside the checkout, and its payment service honours idempotency keys."""

import sys
import uuid

import httpx
import pytest

from tests.commands import run, succeed
from tests.examples.shop.payments import payment_service
from tests.examples.shop.releases import EXAMPLE, Release, read_requests
from tests.ports import free_port

WEB_WORKER = """
from unittest.mock import patch
from rayrdma.testing import SimulatedCluster

with SimulatedCluster(), patch("ray.init"):
    import shop.web
"""


def test_the_shops_tests_pass_on_a_simulated_cluster(tmp_path):
    succeed(sys.executable, "-m", "pytest", "-W", "error", cwd=Release().write(tmp_path))


@pytest.mark.slow
def test_a_web_worker_that_finds_no_shop_names_the_remedy():
    worker = run(sys.executable, "-B", "-c", WEB_WORKER, cwd=EXAMPLE)
    assert worker.returncode == 1
    assert worker.stderr.endswith("; run `python -m shop deploy` first\n")
    assert worker.stderr.count("\n") == 1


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
