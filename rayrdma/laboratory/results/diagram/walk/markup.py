"""The HTML, CSS and script of the walk: the diagram's event-by-event view. It stays hidden until its script runs."""

from __future__ import annotations

import json
from importlib.resources import files

import msgspec

from .steps import Walk


def _read(name: str) -> str:
    return (files(__package__) / name).read_text(encoding="utf-8")


WALK_CSS, _FRAME = _read("walk.css"), _read("walk.html")
SCRIPT = "{\n" + "".join(map(_read, ("causes.js", "view.js", "panels.js", "walk.js"))) + "}"
"""The scripts, in one block so that they share their names and add none to the window."""


def wrap_diagram(diagram: str, walk: Walk) -> str:
    """Return the diagram's markup with the controls above it, and the state panels and the walk's JSON below it."""
    # Escape every "<", so that no value in the JSON can close the script element.
    data = json.dumps(msgspec.to_builtins(walk), separators=(",", ":")).replace("<", "\\u003c")
    above, below = _FRAME.split("<!-- diagram -->")
    return f'{above}{diagram}{below}<script type="application/json" id="walk-data">{data}</script>'
