"""Which requests the server admits, and how the command fails. No test here starts Ray."""

import asyncio
import sys

import pytest
from aiohttp import test_utils

from rayrdma.cli import main
from rayrdma.framework.spec.names import MAX_ACTOR_NAME_CHARS
from rayrdma.framework.ui.server import create_app, listen


def request(path, host="127.0.0.1:8275", method="GET"):
    """Return the response of a server on loopback, and the queries that it has rendered."""
    rendered = []

    async def send():
        app = create_app("right", lambda query: rendered.append(query) or "page")
        async with test_utils.TestClient(test_utils.TestServer(app)) as client:
            return await client.request(method, path, headers={"Host": host})

    return asyncio.run(send()), rendered


@pytest.mark.parametrize("host", ["127.0.0.1:8275", "localhost:9000", "localhost", "[::1]:9000"])
def test_the_token_admits_a_local_request(host):
    response, (query,) = request("/?token=right&actor=shop", host)
    assert (response.status, query.actor) == (200, "shop")
    assert response.headers["Content-Security-Policy"].startswith("default-src 'none'; script-src 'sha256-")


@pytest.mark.parametrize("path", ["/", "/?token=", "/?token=righ", "/?token=right2", "/?token=%C3%A9%ff"])
def test_a_request_without_the_token_is_refused(path):
    response, rendered = request(path)
    assert (response.status, rendered) == (403, [])


@pytest.mark.parametrize("host", ["other.invalid", "localhost.invalid:8275", "127.0.0.1.invalid"])
def test_a_foreign_host_is_refused(host):
    response, rendered = request("/?token=right", host)
    assert (response.status, rendered) == (403, [])


def test_the_longest_name_fits_into_a_request():
    name = "\U0002000b" * MAX_ACTOR_NAME_CHARS
    response, (query,) = request(f"/?token=right&actor={name}&call={name}&find={name}")
    assert (response.status, query.actor) == (200, name)


def test_nothing_can_be_posted():
    response, rendered = request("/?token=right", method="POST")
    assert (response.status, rendered) == (405, [])


def test_a_taken_port_is_one_line(capsys):
    with listen(0) as taken:
        host, port = taken.getsockname()
        assert host == "127.0.0.1"
        assert main(["ui", "--port", str(port)]) == 69
    (line,) = capsys.readouterr().err.splitlines()
    assert f"port {port}: Address already in use; pass another --port" in line


def test_without_aiohttp_one_line_names_the_extra(capsys, monkeypatch):
    monkeypatch.setitem(sys.modules, "aiohttp", None)
    monkeypatch.delitem(sys.modules, "rayrdma.framework.ui.server")
    assert main(["ui"]) == 69
    (line,) = capsys.readouterr().err.splitlines()
    assert "needs aiohttp: run pip install '.[ui]'" in line
