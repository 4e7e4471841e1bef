"""Decides which runs of a sweep share a curve or a panel. Only runs that differ in nothing but the seed are pooled."""

from __future__ import annotations

import textwrap
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple

from .canvas import COLOURS, MAX_TITLE_CHARACTERS, Legend, Style, line_style, spread
from .columns import as_number
from .curves import group, series_of
from .labels import Quantity, quantity_of
from .rows import Row, describe_series, split_values
from .vary import Axis

SIZE, CRASHES, SERIES = "processes", "fraction", "protocol"


class Dimension(NamedTuple):
    """Something in which the runs of a sweep differ.

    Attributes:
        name: an axis of ``--vary``, or `SIZE`, `CRASHES` or `SERIES`.
        value_of: returns a run's value.
        positions: where each value is on a figure's axis, in the unit of ``quantity``, in ascending order.
        texts: each value in a legend or a title, such as ``k = 2``.
        is_numeric: if False, the positions are 0, 1 and so on.
    """

    name: str
    quantity: Quantity
    value_of: Callable[[Row], Any]
    positions: Mapping[Any, float]
    texts: Mapping[Any, str]
    is_numeric: bool = True

    def position_of(self, row: Row) -> float:
        """Return where a run is on a figure's axis."""
        return self.positions[self.value_of(row)]

    def text_of(self, row: Row) -> str:
        """Return the text of a run's value."""
        return self.texts[self.value_of(row)]


def list_dimensions(rows: Sequence[Row], axes: Sequence[Axis], is_of_service: bool) -> Iterator[Dimension]:
    """Yield the axes in the user's order, and then the size and the crashes. Each may have a single value."""
    for axis in axes:
        value_of = partial(_value_on, axis.name)
        present = {*map(value_of, rows)}
        values = [value for value in axis.values if value in present]
        quantity = quantity_of(axis, is_of_service)
        numbers = {value: number for value in values if (number := as_number(value)) is not None}
        shown = {value: quantity.format(numbers[value]) if value in numbers else value for value in values}
        texts = {value: f"{axis.name} = {text}" for value, text in shown.items()}
        # Two numbers that differ only in late digits must not share a curve.
        if len({*texts.values()}) < len(texts):
            texts = {value: f"{axis.name} = {value}" for value in values}
        if len(numbers) < len(values):
            positions = {value: position for position, value in enumerate(values)}
            yield Dimension(axis.name, Quantity(quantity.name), value_of, positions, texts, is_numeric=False)
        else:
            quantity = quantity.suited_to(numbers.values())
            places = {value: numbers[value] * quantity.factor for value in sorted(values, key=numbers.__getitem__)}
            yield Dimension(axis.name, quantity, value_of, places, texts)
    sizes = {n: n for n in sorted({row.processes for row in rows})}
    yield Dimension(SIZE, Quantity("Processes, n"), attrgetter(SIZE), sizes, {n: f"n = {n:,}" for n in sizes})
    percents = {fraction: 100 * fraction for fraction in sorted({row.fraction for row in rows})}
    texts_of_crashes = {fraction: f"{percent:.8g}% crashed" for fraction, percent in percents.items()}
    yield Dimension(CRASHES, Quantity("Processes that crashed", "%"), attrgetter(CRASHES), percents, texts_of_crashes)


def series_dimension(rows: Sequence[Row]) -> Dimension:
    """Return the dimension of the protocols, each with its topology."""
    texts = {series: describe_series(*series) for series in map(series_of, rows)}
    positions = {series: position for position, series in enumerate(texts)}
    return Dimension(SERIES, Quantity("Protocol"), series_of, positions, texts, is_numeric=False)


def _value_on(name: str, row: Row) -> str:
    return split_values(row.vary)[name]


class Curve(NamedTuple):
    """The runs of one curve in one panel. ``position`` is that of its entry in the legend."""

    position: int
    style: Style
    rows: list[Row]


class Arrangement:
    """The curves and the panels of a figure.

    There is one curve for each protocol. With only one protocol, the curves show the first dimension instead.

    Args:
        dimensions: those with several values that the figure has no axis for.
    Attributes:
        panels: the title and the curves of each panel.
        legend, positions: the entry and the `Curve.position` of each curve that has runs.
        subject: the only protocol, if the legend does not name it.
        is_selection: whether there were too many panels for all to be shown.
    """

    def __init__(self, rows: Sequence[Row], series: Dimension, dimensions: Sequence[Dimension], limit: int) -> None:
        by = series
        if len(series.positions) == 1 and dimensions and len(dimensions[0].positions) <= len(COLOURS):
            by, *dimensions = dimensions
        self.subject = "" if by is series else series.text_of(rows[0])
        numbers = {value: number for number, value in enumerate(by.positions)}
        styles = [line_style(number % len(COLOURS), number // len(COLOURS), number) for number in numbers.values()]
        present = {*map(by.value_of, rows)}
        self.legend: Legend = [(by.texts[value], styles[n]) for value, n in numbers.items() if value in present]
        self.curve_count = len(numbers)
        self.positions = [number for value, number in numbers.items() if value in present]

        groups = group(rows, lambda row: tuple(each.position_of(row) for each in dimensions))
        self.is_selection = len(groups) > limit
        self.panels: list[tuple[str, list[Curve]]] = []
        for key in spread(sorted(groups), limit):
            title = textwrap.fill(", ".join(each.text_of(groups[key][0]) for each in dimensions), MAX_TITLE_CHARACTERS)
            curves = sorted(group(groups[key], lambda row: numbers[by.value_of(row)]).items())
            self.panels.append((title, [Curve(number, styles[number], runs) for number, runs in curves]))
