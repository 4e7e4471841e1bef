"""Stand-ins for the payment provider, the carrier and the mail server. They keep files in SHOP_PROVIDERS_DIR."""

import os
import time
from pathlib import Path
from typing import Any

from pydantic import BaseModel

LATENCY_S = 0.2


class Request(BaseModel):
    provider: str
    key: str
    body: dict[str, Any]
    received_at: float


def send(provider: str, key: str, body: dict[str, Any], latency_s: float = LATENCY_S) -> Request:
    """Record a request, and return the one that counts: the first with this idempotency key."""
    request = Request(provider=provider, key=key, body=body, received_at=time.time())
    path = directory() / provider / f"{key}.jsonl"
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a", encoding="utf-8") as file:
        file.write(request.model_dump_json() + "\n")
    time.sleep(latency_s)
    return _read(path)[0]


def read_requests() -> list[Request]:
    """Return all requests, including repeated ones."""
    return [request for path in sorted(directory().glob("*/*.jsonl")) for request in _read(path)]


def directory() -> Path:
    return Path(os.environ["SHOP_PROVIDERS_DIR"])


def _read(path: Path) -> list[Request]:
    return [Request.model_validate_json(line) for line in path.read_bytes().splitlines()]
