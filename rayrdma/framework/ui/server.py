"""Serves one page on loopback, to requests that have its token."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import os
import re
import secrets
import socket
from collections.abc import Callable

from aiohttp import web

from rayrdma.framework.spec.names import MAX_ACTOR_NAME_CHARS
from rayrdma.framework.ui.assets import SCRIPT, STYLE
from rayrdma.framework.ui.markup import Query
from rayrdma.model.errors import EnvironmentProblem

LOOPBACK = "127.0.0.1"
LOCAL_HOST = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:\d+)?", re.IGNORECASE)
"""Any other name could be a web site's own, rebound to loopback. The port is free, because a tunnel may change it."""
MAX_URL_BYTES = 4 * 12 * MAX_ACTOR_NAME_CHARS
"""Enough for the longest name as the actor, the call and the filter. A URL takes up to 12 bytes for a character."""


def _hash_source(text: str) -> str:
    return f"'sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}'"


HEADERS = {
    "Content-Security-Policy": (
        f"default-src 'none'; script-src {_hash_source(SCRIPT)}; style-src {_hash_source(STYLE)}; "
        "connect-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "Cache-Control": "no-store",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}


def listen(port: int) -> socket.socket:
    """Return a socket that listens on loopback, or raise EnvironmentProblem."""
    try:
        return socket.create_server((LOOPBACK, port))
    except OSError as error:
        raise EnvironmentProblem(
            f"cannot listen on port {port}: {os.strerror(error.errno or 0)}; pass another --port, or 0 for a free one"
        ) from None


def create_app(token: str, render: Callable[[Query], str]) -> web.Application:
    """Return the application. It calls ``render`` in a thread, and only for a request that it has admitted."""

    async def respond(request: web.Request) -> web.Response:
        if not LOCAL_HOST.fullmatch(request.headers.get("Host", "")):
            raise web.HTTPForbidden(text=f"foreign Host; open this page as {LOOPBACK} or localhost\n", headers=HEADERS)
        query = Query(*(request.query.get(field, "") for field in Query._fields))
        if not (query.token.isascii() and secrets.compare_digest(query.token, token)):
            raise web.HTTPForbidden(text="wrong token; open the URL that rayrdma ui has printed\n", headers=HEADERS)
        return web.Response(text=await asyncio.to_thread(render, query), content_type="text/html", headers=HEADERS)

    app = web.Application(handler_args={"max_line_size": MAX_URL_BYTES})
    app.router.add_get("/", respond)
    return app


def serve(listener: socket.socket, render: Callable[[Query], str], announce: Callable[[str], None]) -> None:
    """Pass the page's URL to ``announce``, and serve the page until SIGINT or SIGTERM."""
    token = secrets.token_urlsafe(24)
    url = f"http://{LOOPBACK}:{listener.getsockname()[1]}/?token={token}"
    # An access log would contain the token.
    web.run_app(create_app(token, render), sock=listener, access_log=None, print=lambda _: announce(url))
