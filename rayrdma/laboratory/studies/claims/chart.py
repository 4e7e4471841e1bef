"""The latency chart: each protocol's p50 to p99 range on a log axis, and a cross for the round with a killed leader."""

from __future__ import annotations

import math
from collections.abc import Sequence

from rayrdma.laboratory.results.html import element, escape_text
from rayrdma.laboratory.results.quantities import seconds

from .live import Kill, Latency

CHART_WIDTH_PX, CHART_LEFT_MARGIN_PX, CHART_RIGHT_MARGIN_PX, CHART_TOP_MARGIN_PX, CHART_ROW_HEIGHT_PX = (
    900,
    205,
    40,
    30,
    44,
)
LABEL_WIDTH_PX = 60
"""The widest label of a time. If a cross is closer than this to the median, its label goes below the line."""


def draw_latencies(latencies: Sequence[Latency], kills: Sequence[Kill]) -> str:
    """Return the chart as an SVG element, or an empty string if no latency was measured."""
    killed = {kill.protocol: kill.seconds for kill in kills if kill.seconds}
    shown = [(latency.protocol, latency.p50, latency.p99) for latency in latencies if latency.p50 and latency.p99]
    values = [value for _, p50, p99 in shown for value in (p50, p99)] + list(killed.values())
    if not shown:
        return ""
    low, high = math.floor(math.log10(min(values))), math.ceil(math.log10(max(values)))
    bottom = CHART_TOP_MARGIN_PX + CHART_ROW_HEIGHT_PX * len(shown)

    def x(value: float) -> float:
        return round(
            CHART_LEFT_MARGIN_PX
            + (math.log10(value) - low)
            / max(1, high - low)
            * (CHART_WIDTH_PX - CHART_LEFT_MARGIN_PX - CHART_RIGHT_MARGIN_PX),
            1,
        )

    def words(text: str, x: float, y: float, kind: str = "quiet") -> str:
        return element("text", kind, escape_text(text), x=x, y=y, text_anchor="middle" if kind == "quiet" else "start")

    parts = []
    for power in range(low, high + 1):
        at = x(10.0**power)
        parts.append(element("line", "grid", x1=at, x2=at, y1=CHART_TOP_MARGIN_PX - 8, y2=bottom))
        parts.append(words(seconds(10.0**power), at, CHART_TOP_MARGIN_PX - 16))
    for number, (protocol, p50, p99) in enumerate(shown):
        y = CHART_TOP_MARGIN_PX + CHART_ROW_HEIGHT_PX * number + CHART_ROW_HEIGHT_PX // 2
        parts += [
            words(protocol, 0, y + 4, "name"),
            element("line", "range", x1=x(p50), x2=x(p99), y1=y, y2=y),
            element("line", "range", x1=x(p99), x2=x(p99), y1=y - 5, y2=y + 5),
            element("circle", "median", cx=x(p50), cy=y, r=5),
            words(seconds(p50), x(p50), y - 9),
        ]
        if protocol in killed:
            at = x(killed[protocol])
            parts.append(element("path", "kill", d=f"M{at - 5} {y - 5}l10 10m-10 0l10 -10"))
            is_near_median = abs(at - x(p50)) < LABEL_WIDTH_PX
            parts.append(words(seconds(killed[protocol]), at, y + 16 if is_near_median else y - 9))
    title = "Time to the first decision on Ray, by protocol"
    return f'<svg viewBox="0 0 {CHART_WIDTH_PX} {bottom + 6}" role="img" aria-label="{title}">{"".join(parts)}</svg>'
