"""The style that all Matplotlib figures share, and their export to files and pages."""

from __future__ import annotations

import io
import re
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from matplotlib.figure import Figure

PAPER, INK, QUIET, RULE, SHADE = "#fdfdfb", "#1d1f21", "#686d73", "#dcdcd6", "#f1f1ea"
STYLE: Any = {
    "font.family": "sans-serif",
    "font.size": 9.5,
    "text.color": INK,
    "axes.edgecolor": QUIET,
    "axes.labelcolor": INK,
    "axes.facecolor": PAPER,
    "axes.linewidth": 0.8,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.axisbelow": True,
    "axes.titlelocation": "left",
    "axes.titlesize": 11,
    "axes.titleweight": "bold",
    "axes.titlepad": 10,
    "figure.facecolor": PAPER,
    "grid.color": RULE,
    "grid.linewidth": 0.8,
    "legend.frameon": False,
    "xtick.color": QUIET,
    "ytick.color": QUIET,
    "svg.fonttype": "path",  # draw text as outlines, so that it does not depend on the viewer's fonts
    "svg.hashsalt": "rayrdma",  # fix the element ids, so that the same data gives an identical file
}
DARK_MODE_STYLE = """
@media (prefers-color-scheme: dark) { figure svg { padding: 1rem; background: #fdfdfb; border-radius: 6px; } }
"""
"""The CSS with which a figure keeps its light background on a dark page."""
_SAVE_OPTIONS: dict[str, dict[str, Any]] = {
    "png": {"dpi": 160},
    # Without metadata, a file contains no date and no links to vocabularies.
    "svg": {"metadata": dict.fromkeys(("Creator", "Date", "Format", "Type"))},
    "pdf": {"metadata": {"CreationDate": None}},
}


def encode(figure: Figure, format: str, style: Any = STYLE) -> bytes:
    """Return the figure as the contents of a ``png``, ``svg`` or ``pdf`` file."""
    import matplotlib

    buffer = io.BytesIO()
    with matplotlib.rc_context(style):
        figure.savefig(buffer, format=format, **_SAVE_OPTIONS[format])
    return buffer.getvalue()


def inline(figure: Figure, name: str, label: str) -> str:
    """Return the figure as a self-contained ``<svg>`` element."""
    return embed(encode(figure, "svg"), name, label)


def embed(file: bytes, name: str, label: str) -> str:
    """Return an SVG file as an element of a page. Prefix its ids with ``name`` to keep them unique."""
    svg = file.decode()
    svg = re.sub(r"<metadata>.*?</metadata>|<!--.*?-->", "", svg[svg.index("<svg") :], flags=re.DOTALL)
    svg = re.sub(r'\b(id="|href="#|url\(#)', rf"\g<1>{name}-", svg).replace("xlink:href", "href")
    head, _, rest = svg.partition(">")
    size = re.search(r'viewBox="[^"]*"', head)
    assert size is not None
    return f'<svg {size[0]} role="img" aria-label="{label}">{rest.strip()}'
