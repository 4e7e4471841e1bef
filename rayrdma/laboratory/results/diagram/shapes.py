"""The plain data classes that make up a diagram. Coordinates are in pixels.

A shape's ``at`` is the *trace position* of its event: the event's index in the trace. The step-through view reveals the
shape at that point.
"""

from __future__ import annotations

from dataclasses import dataclass, field

LEFT_MARGIN_PX, RIGHT_MARGIN_PX, TOP_MARGIN_PX = 26, 150, 6
"""The margins around the diagram's events, in pixels."""
PROCESS_LANE_PX, PROCESS_LINE_OFFSET_PX = 82, 46
COMPACT_LANE_PX, COMPACT_LINE_OFFSET_PX = 42, 22
MEMORY_LANE_PX, MEMORY_LINE_OFFSET_PX, BAND_HEIGHT_PX = 46, 24, 17
COLLAPSED_LANE_PX = 26
"""Lane geometry in pixels: the height of each kind of lane, and the offsets of its line and bands."""
BYZANTINE = "Byzantine"
"""The remark shown below the name of a Byzantine process."""
LABEL_CHARACTER_PX = 6.3
"""The width allowed for one character of a label, in pixels. Common 11-pixel fonts are narrower on average."""


@dataclass
class Lane:
    """The horizontal line of one process or memory. If ``ended`` is True, it crashed at the x coordinate ``right``.

    A compact lane has one row of labels above its line, and not two.
    """

    party: str
    what: str
    number: int
    y: float
    left: float
    right: float
    ended: bool = False
    remarks: tuple[str, ...] = ()
    is_compact: bool = False


@dataclass
class Band:
    """A bar on a memory's lane that shows who may write a region during an interval."""

    memory: int
    region: str
    left: float
    right: float
    y: float
    writers: tuple[int, ...]
    label: str
    at: int = 0


@dataclass
class Arrow:
    """An operation's request or response, or a message.

    Attributes:
        kind: ``request``, ``response`` or ``message``.
        open: True if the arrow does not arrive within the visible part of the trace.
        begun: True if the arrow starts before the visible part of the trace.
        at: the trace position at which the arrow starts.
        arrives: the trace position at which the arrow ends.
    """

    kind: str
    x1: float
    y1: float
    x2: float
    y2: float
    open: bool = False
    begun: bool = False
    nak: bool = False
    at: int = 0
    arrives: int = 0


@dataclass
class Mark:
    """The symbol of one event on a lane.

    Attributes:
        kind: for an operation, ``read``, ``write``, ``permission``, ``no-change``, ``nak``, or ``unseen`` if its effect
            was not observed. For a message from a process to itself, ``self``, and for a lost one ``loss``. Otherwise
            ``crash``, ``decision``, ``leader``, ``note``, ``refusal`` or ``violation``.
        process: the process whose colour the mark has, or -1 for the neutral colour.
    """

    kind: str
    x: float
    y: float
    process: int
    tip: str = ""
    at: int = 0


@dataclass
class Stroke:
    """The arrows and marks of one operation or message.

    Attributes:
        peer: the name of the party to which ``process`` sent it.
        counted_by: the process whose decision counted this operation or message, or None.
        counted_at: the trace position of that decision.
    """

    process: int
    peer: str
    tip: str
    arrows: list[Arrow]
    marks: list[Mark]
    counted_by: int | None = None
    counted_at: int = 0


@dataclass
class Label:
    """A text label whose left edge is at ``x``. Labels do not overlap."""

    kind: str
    x: float
    y: float
    text: str
    process: int
    at: int = 0

    @property
    def right(self) -> float:
        """The estimated x coordinate of the label's right edge, as an upper bound."""
        return self.x + len(self.text) * LABEL_CHARACTER_PX


@dataclass
class Tick:
    """One instant on the time axis, from ``x`` to ``right``. If ``cut`` is True, the gap before it is shortened."""

    x: float
    right: float
    text: str
    cut: bool = False


@dataclass
class Shade:
    """The shaded interval during which a process is paused or down."""

    process: int
    left: float
    right: float
    y: float
    at: int = 0
    is_down: bool = False


@dataclass
class Layout:
    """The complete layout of a run's diagram.

    Attributes:
        unit: the unit of the time axis.
        first, last: the half-open range of trace positions that is drawn.
        focus_end: the trace position shortly after the violation, or else after the decisions.
        total: the number of events in the trace.
        x: maps the trace position of each drawn event to its x coordinate.
        violation: the mark around the event with which a violation first shows, or None.
    """

    width: float
    height: float
    unit: str
    first: int
    last: int
    focus_end: int
    total: int
    ticks: list[Tick]
    x: dict[int, float]
    lanes: list[Lane] = field(default_factory=list)
    bands: list[Band] = field(default_factory=list)
    strokes: list[Stroke] = field(default_factory=list)
    marks: list[Mark] = field(default_factory=list)
    labels: list[Label] = field(default_factory=list)
    shades: list[Shade] = field(default_factory=list)
    violation: Mark | None = None
