"""Renders a `Layout` as three SVG elements: the events, and the time axis and lane names that stay in view beside them.

A *party* is a process or a memory, and its *lane* is its horizontal line in the diagram. A *tile* is a group of shapes
that span about the same interval. In a long run, a tile holds its shapes as a comment, which costs a browser almost
nothing, and the page's script draws only the tiles that are in view.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable, Iterator

from ..html import element, escape_text, format_pixels
from .shapes import BYZANTINE, Arrow, Band, Label, Lane, Layout, Mark, Shade, Stroke, Tick

NAMES_WIDTH_PX, AXIS_HEIGHT_PX = 118, 30
PROCESS_COLOUR_COUNT = 6
"""The number of process colours. Processes are also labelled by number, for colour-blind readers."""
FAINT_ARROW_WIDTH_PX = 250
TICK_CHARACTER_PX = 7.0
"""The width of one character of an axis label, in pixels."""
MAX_EVENTS_WITHOUT_TILES = 1000
TILE_WIDTH_PX = 200
CROWDED_STROKES_PER_PX = 0.2
"""If a diagram has more operations and messages than this per pixel of its width, its arrows are faint."""

Spanned = tuple[float, float, str]
"""The left and right edge of a shape, and its markup."""


def draw_diagram(layout: Layout, both: Container[str] = ()) -> str:
    """Return the scrolling frame. ``both`` names the parties to highlight: those in both of two conflicting quorums."""
    unit = f'<div class="unit" style="width:{NAMES_WIDTH_PX}px">{layout.unit}</div>'
    axis = _svg("axis", layout.width, AXIS_HEIGHT_PX, "Time axis", [_layer(layout, _axis(layout))])
    parts = [part for lane in layout.lanes for part in _name(lane, lane.party in both)]
    names = _svg("names", NAMES_WIDTH_PX, layout.height, "Names of the lanes", parts)
    crowded = " crowded" * (len(layout.strokes) > CROWDED_STROKES_PER_PX * layout.width)
    return f'<div class="spacetime{crowded}"><div class="top">{unit}{axis}</div><div>{names}{_run(layout)}</div></div>'


def _run(layout: Layout) -> str:
    """Return the SVG of the run: the instants, lanes, permission bands, arrows, marks and labels."""
    counted = [(stroke, stroke.counted_by) for stroke in layout.strokes if stroke.counted_by is not None]
    parts = [
        *map(_shade, layout.shades),
        _layer(layout, ((tick.x, tick.right, _instant(tick, layout.height)) for tick in layout.ticks)),
        _layer(layout, ((band.left, band.right, _band(band)) for band in layout.bands)),
        *(_lane(lane, layout.width) for lane in layout.lanes),
        _layer(layout, ((*_span(stroke), _halo(stroke, by)) for stroke, by in counted)),
        _layer(layout, ((*_span(stroke), _stroke(stroke)) for stroke in layout.strokes)),
        _layer(layout, ((mark.x, mark.x, _mark(mark)) for mark in layout.marks)),
        _layer(layout, ((label.x, label.right, _label(label)) for label in layout.labels)),
        "" if layout.violation is None else _violation(layout.violation, layout.height),
    ]
    return _svg("run", layout.width, layout.height, "Space-time diagram of the run", parts)


def _layer(layout: Layout, shapes: Iterable[Spanned]) -> str:
    """Return the markup of some shapes, in tiles if the run is long."""
    if layout.last - layout.first <= MAX_EVENTS_WITHOUT_TILES:
        return "\n".join(markup for _, _, markup in shapes)
    tiles: dict[tuple[float, float], list[str]] = {}
    for left, right, markup in shapes:
        tiles.setdefault((left // TILE_WIDTH_PX, right // TILE_WIDTH_PX + 1), []).append(markup)
    # No text of a user can end the comment, because its ">" is escaped.
    return "\n".join(
        element(
            "g", "tile", f"<!--{''.join(tile)}-->", data_left=left * TILE_WIDTH_PX, data_right=right * TILE_WIDTH_PX
        )
        for (left, right), tile in tiles.items()
    )


def _span(stroke: Stroke) -> tuple[float, float]:
    xs = [*(x for arrow in stroke.arrows for x in (arrow.x1, arrow.x2)), *(mark.x for mark in stroke.marks)]
    return min(xs), max(xs)


def _svg(kind: str, width: float, height: float, title: str, parts: list[str]) -> str:
    width_px, height_px = format_pixels(width), format_pixels(height)
    size = f'style="width:{width_px}px;height:{height_px}px" viewBox="0 0 {width_px} {height_px}"'
    inside = "\n".join(filter(None, parts))
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" class="{kind}" {size} role="img" aria-label="{title}">\n'
        f"{inside}\n</svg>"
    )


def _colour(process: int) -> str:
    return f"c{process % PROCESS_COLOUR_COUNT}" if process >= 0 else "c-none"


def _with_tooltip(kind: str, tip: str, inside: str, **attributes: str) -> str:
    """Wrap markup in a group that shows ``tip`` on hover."""
    return element("g", f"t {kind}", f"<title>{escape_text(tip)}</title>{inside}", **attributes)


def _draw_with_position(part: Arrow | Mark) -> str:
    """Draw an arrow or mark, tagged with its trace positions so that the step-through script can reveal it."""
    if isinstance(part, Arrow):
        return element("g", "", draw_arrow(part), data_at=part.at, data_arrives=part.arrives)
    return element("g", "", draw_mark(part), data_at=part.at)


def _mark(mark: Mark) -> str:
    return _with_tooltip(f"mark {_colour(mark.process)}", mark.tip, _draw_with_position(mark))


def _name(lane: Lane, both: bool) -> Iterator[str]:
    kind = f"name {_colour(lane.number) if lane.what == 'process' else 'memory'}{' both' * both}"
    yield element("text", kind, lane.party + " ●" * both, x=6, y=lane.y + 5, data_party=lane.party)
    if lane.ended:
        yield element("text", "remark lawless", "crashes", x=NAMES_WIDTH_PX - 5, y=lane.y + 4, text_anchor="end")
    for number, remark in enumerate(lane.remarks):
        kind = "remark lawless" if remark == BYZANTINE else "remark"
        yield element("text", kind, escape_text(remark), x=6, y=lane.y + 22 + number * 17)


def _axis(layout: Layout) -> Iterator[Spanned]:
    free = before = 0.0
    for tick in layout.ticks:
        if tick.cut:
            x = (before + tick.x) / 2
            yield x, x, element("text", "cut", "//", x=x, y=20, text_anchor="middle")
        if tick.x >= free:
            x = max((tick.x + tick.right) / 2, len(tick.text) * TICK_CHARACTER_PX / 2)
            yield x, x, element("text", "tick", tick.text, x=x, y=20, text_anchor="middle")
            free = x + len(tick.text) * TICK_CHARACTER_PX + 6
        before = tick.right


def _instant(tick: Tick, height: float) -> str:
    return element("rect", "instant", x=tick.x - 2, y=0, width=tick.right - tick.x + 4, height=height - 4)


def _shade(shade: Shade) -> str:
    width = max(4.0, shade.right - shade.left)
    kind = "down" if shade.is_down else "paused"
    return element("rect", kind, x=shade.left, y=shade.y - 14, width=width, height=28, data_at=shade.at)


def _violation(mark: Mark, height: float) -> str:
    """Draw a ring around the violating event, and a line at its time across all lanes."""
    line = element("line", "violation-time", x1=mark.x, x2=mark.x, y1=0, y2=height - 4)
    return line + _with_tooltip("", mark.tip, draw_mark(mark), id="violation")


def _lane(lane: Lane, width: float) -> str:
    line = element("line", f"lane {lane.what}", x1=lane.left, x2=lane.right, y1=lane.y, y2=lane.y)
    gone = element("line", "gone", x1=lane.right, x2=width - lane.left, y1=lane.y, y2=lane.y)
    return line + gone * lane.ended


def _band(band: Band) -> str:
    whose = _colour(band.writers[0]) if len(band.writers) == 1 else "c-none"
    who = ", ".join(f"p{writer}" for writer in band.writers) or "nobody"
    held = element("rect", x=band.left, y=band.y, width=band.right - band.left, height=14)
    label = element("text", "holder", escape_text(band.label), x=band.left + 4, y=band.y + 10.5) if band.label else ""
    since = element("g", "", held + label, data_at=band.at)
    return _with_tooltip(f"band {whose}", f"m{band.memory}, region {band.region}: {who} may write", since)


def _halo(stroke: Stroke, counted_by: int) -> str:
    lines = "".join(_polyline((arrow.x1, arrow.y1), (arrow.x2, arrow.y2)) for arrow in stroke.arrows)
    rings = "".join(element("circle", cx=mark.x, cy=mark.y, r=9) for mark in stroke.marks)
    inside = (element("path", d=lines) if lines else "") + rings
    return element("g", f"halo {_colour(counted_by)}", inside, data_at=stroke.counted_at, data_of=_parties(stroke))


def _stroke(stroke: Stroke) -> str:
    parts = [*map(_draw_with_position, stroke.arrows), *map(_draw_with_position, stroke.marks)]
    parts += [
        element("text", "naktext", "nak", x=mark.x - 9, y=mark.y - 9, data_at=mark.at)
        for mark in stroke.marks
        if mark.kind == "nak"
    ]
    late = any(arrow.x2 - arrow.x1 > FAINT_ARROW_WIDTH_PX for arrow in stroke.arrows)
    counted = " counted" if stroke.counted_by is not None else " late" if late else ""
    return _with_tooltip(
        f"stroke {_colour(stroke.process)}{counted}", stroke.tip, "".join(parts), data_of=_parties(stroke)
    )


def _parties(stroke: Stroke) -> str:
    return f"p{stroke.process} {stroke.peer}"


def draw_arrow(arrow: Arrow) -> str:
    """Draw an arrow with a wide hover area. Requests and messages have a filled head, and responses an open one."""
    kind = f"{arrow.kind}{' open' * arrow.open}{' begun' * arrow.begun}{' refused' * arrow.nak}"
    ends = {"x1": arrow.x1, "y1": arrow.y1, "x2": arrow.x2, "y2": arrow.y2}
    line = element("line", "reach", "", **ends) + element("line", kind, "", **ends)
    if arrow.open:
        return line + element("circle", "lost", cx=arrow.x2, cy=arrow.y2, r=4)
    is_response = arrow.kind == "response"
    length, half = (7, 0.45) if is_response else (8, 0.38)
    angle = math.atan2(arrow.y2 - arrow.y1, arrow.x2 - arrow.x1)
    left, right = (
        (arrow.x2 - length * math.cos(angle + side), arrow.y2 - length * math.sin(angle + side))
        for side in (half, -half)
    )
    head = _polyline(left, (arrow.x2, arrow.y2), right)
    if is_response:
        return line + element("path", f"answer{' refused' * arrow.nak}", d=head)
    return line + element("path", "head", d=f"{head}Z")


def draw_mark(mark: Mark) -> str:
    """Draw the symbol of one event."""
    x, y = mark.x, mark.y

    def circle(kind: str, r: float) -> str:
        return element("circle", kind, cx=x, cy=y, r=r)

    def diamond(kind: str, r: float, y: float) -> str:
        return element("path", kind, d=f"{_polyline((x, y - r), (x + r, y), (x, y + r), (x - r, y))}Z")

    def cross(kind: str, r: float) -> str:
        return element(
            "path", kind, d=_polyline((x - r, y - r), (x + r, y + r)) + _polyline((x - r, y + r), (x + r, y - r))
        )

    match mark.kind:
        case "nak":
            return element("rect", "nak", x=x - 6, y=y - 6, width=12, height=12) + cross("nakcross", 3.5)
        case "permission":
            return diamond("permission", 7, y)
        case "no-change":
            return diamond("nochange", 5, y)
        case "write" | "read" | "unseen" | "self":
            return circle(mark.kind, 4)
        case "violation":
            return circle("violation", 10)
        case "crash":
            return cross("crash", 8)
        case "loss":
            return cross("loss", 5)
        case "decision":
            return circle("decision", 7) + circle("bull", 3)
        case "leader":
            return element("path", "leader", d=_polyline((x, y + 12), (x, y - 1), (x + 8, y + 3), (x, y + 7)))
        case "note":
            return element("path", "note", d=f"{_polyline((x - 3, y + 5), (x + 5, y + 9), (x - 3, y + 13))}Z")
        case _:
            return diamond(mark.kind, 4, y + 9)


def _polyline(*points: tuple[float, float]) -> str:
    """Return SVG path data that joins the points with straight lines."""
    return "M" + "L".join(f"{format_pixels(x)} {format_pixels(y)}" for x, y in points)


def _label(label: Label) -> str:
    return element(
        "text",
        f"{label.kind} {_colour(label.process)}",
        escape_text(label.text),
        x=label.x,
        y=label.y,
        data_at=label.at,
    )
