"""The command ``ui``, which serves the read-only status page."""

from __future__ import annotations

import contextlib
import os
from typing import Annotated

import typer

from rayrdma.cli.actors import RayAddressOption


def ui(
    port: Annotated[int, typer.Option(min=0, max=65_535, help="Port on 127.0.0.1. With 0, use any free one.")] = 8275,
    address: RayAddressOption = None,
) -> None:
    """Serve a read-only web page of the actors, their nodes, failovers and calls, until Ctrl-C.

    It listens on loopback only, and needs the token in the printed URL. From another host, forward the port by ssh -L.
    """
    from rayrdma.framework.ui.server import listen, serve  # imported late: needs aiohttp

    with listen(port) as listener:
        from rayrdma.framework.ui.cluster import ClusterPage
        from rayrdma.system.ray_support.cluster import AUTO_ADDRESS, ray_session  # imported late: imports Ray

        with ray_session(address or AUTO_ADDRESS):
            page = ClusterPage()
            is_idle = False
            with contextlib.suppress(KeyboardInterrupt):  # a second Ctrl-C skips the wait
                serve(listener, page.render, lambda url: print(url, flush=True))
                is_idle = page.readings.wait_until_idle()
            if not is_idle:
                # A thread still waits for a silent actor, and Ray cannot shut down safely while a thread uses it.
                os._exit(0)
