"""Turns a user's text into a label that Ray's metrics accept."""

from __future__ import annotations

import hashlib
import re
from urllib.parse import quote

MAX_LABEL_CHARS = 255
"""OpenCensus, through which older Rays export, refuses a longer value."""
PRINTABLE_ASCII = "".join(map(chr, range(32, 127)))
_LOOKS_ENCODED = re.compile(r"%(?=[0-9A-F]{2})")
"""A percent sign that is encoded too, because two names would otherwise share a label."""


def metric_label(text: str) -> str:
    """Return the text in printable ASCII, which Ray requires. Other characters are percent-encoded, as in a URL.

    A label that is too long loses its end, and gets a hash that keeps it apart from others.
    """
    label = quote(_LOOKS_ENCODED.sub("%25", text), safe=PRINTABLE_ASCII, errors="backslashreplace")
    if len(label) <= MAX_LABEL_CHARS:
        return label
    suffix = f"~{hashlib.sha256(label.encode()).hexdigest()[:12]}"
    return label[: MAX_LABEL_CHARS - len(suffix)] + suffix
