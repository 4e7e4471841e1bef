"""Edited copies of ``examples/shop``, and the record that their payments and tasks leave."""

from __future__ import annotations

import json
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Any

EXAMPLE = Path(__file__).parents[3] / "examples" / "shop"
PAYMENTS_PORT = 8400
JOB_OPTIONS = ("--working-dir", ".", "--runtime-env", "runtime_env.yaml")
"""The options of both ``ray job submit`` and ``rayrdma resume``, in the directory of a release."""


@dataclass(frozen=True)
class Release:
    """A version of the shop. Each edit shows in what the tasks send. The defaults are the example as it is.

    Attributes:
        shipping_cents: a constant that a method, a step and a task use.
        receipt: the text of a mail that the workflow sends between payment and shipment; empty for no such mail.
        reminder: how the mails of the periodic task begin.
    """

    shipping_cents: int = 490
    receipt: str = ""
    reminder: str = "Orders that wait for approval"

    def write(self, folder: Path, payments_port: int = PAYMENTS_PORT) -> Path:
        """Replace the working directory in ``folder``, and return it. The shop keeps its data beside it."""
        source = folder / "source"
        shutil.rmtree(source, ignore_errors=True)
        shutil.copytree(EXAMPLE, source, ignore=shutil.ignore_patterns(".*", "__pycache__"))
        _edit(source / "runtime_env.yaml", "/var/tmp/shop", str(folder))
        _edit(source / "runtime_env.yaml", f":{PAYMENTS_PORT}", f":{payments_port}")
        _edit(source / "shop/pricing.py", f"= {Release.shipping_cents}", f"= {self.shipping_cents}")
        _edit(source / "shop/service.py", Release.reminder, self.reminder)
        if self.receipt:
            paid = "                order.stage = Stage.PAID\n"
            mail = f"                await tasks.send_mail.remote(order.id, {self.receipt!r})\n"
            _edit(source / "shop/service.py", paid, paid + mail)
        return source

    def upgrade_command(self, running: Release) -> list[str]:
        """Return the shop's command that switches to this release, with only the flags that the README asks for."""
        command = ["upgrade"]
        if self.receipt != running.receipt:
            command += ["--let-finish"]
        if self.reminder != running.reminder:
            command += ["--restart", "_remind"]
        return command


def _edit(file: Path, old: str, new: str) -> None:
    text = file.read_text()
    assert old in text, f"{file.name} no longer contains {old!r}"
    file.write_text(text.replace(old, new))


def read_lines(file: Path) -> list[Any]:
    """Return the JSON lines of a file, without one that is still being written."""
    lines = file.read_text().splitlines(keepends=True) if file.exists() else []
    return [json.loads(line) for line in lines if line.endswith("\n")]


def read_requests(folder: Path) -> dict[tuple[str, str], list[dict[str, Any]]]:
    """Return the requests in order of arrival, by provider and idempotency key.

    Payments are grouped by their order instead, so that a repeat with another key still counts as a repeat.
    """
    requests = [request for file in folder.glob("providers/*/*.jsonl") for request in read_lines(file)]
    groups: dict[tuple[str, str], list[dict[str, Any]]] = {}
    for request in sorted(requests, key=lambda request: request["received_at"]):
        subject = request["body"]["order"] if request["provider"] == "payment" else request["key"]
        groups.setdefault((request["provider"], subject), []).append(request)
    return groups
