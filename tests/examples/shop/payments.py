"""Runs the shop's mock payment service."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.examples.shop.releases import EXAMPLE


@contextlib.contextmanager
def payment_service(folder: Path, port: int, latency_s: float = 0, prefix: Sequence[str] = ()) -> Iterator[None]:
    """Run the service, with its records and its log in ``folder``. ``prefix`` is a command that executes it."""
    command = [*prefix, sys.executable, "-m", "shop.mock_payments", f"--port={port}", f"--latency-s={latency_s}"]
    variables = {"PATH": os.environ["PATH"], "SHOP_PROVIDERS_DIR": str(folder / "providers")}
    log = folder / "payments.log"
    with (
        log.open("a") as errors,
        subprocess.Popen(command, cwd=EXAMPLE, env=variables, stdout=subprocess.PIPE, stderr=errors) as service,
    ):
        try:
            assert service.stdout.readline(), log.read_text()
            yield
        finally:
            service.kill()
