"""Reads a matrix of one-way latencies, as typed by hand or saved by a spreadsheet.

The row is the sender's site, and the column is the receiver's. The diagonal is the latency within a site, and 0 if it
is blank. If only one triangle is filled, it holds for both directions.
"""

from __future__ import annotations

import csv
import math
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from typing import Any

from rayrdma.clusters.edge_lists import HEADINGS, MAX_TITLE_LINES
from rayrdma.clusters.weights import MAX_COLUMNS
from rayrdma.model.errors import UsageError

Rows = list[list[str]]
Matrix = tuple[tuple[float, ...], ...]

MS_PER_UNIT = {"ns": 1e-6, "us": 1e-3, "μs": 1e-3, "ms": 1.0, "s": 1e3}
_UNIT = "|".join(MS_PER_UNIT)
_UNIT_WORDS = {"nanoseconds": "ns", "microseconds": "us", "milliseconds": "ms", "seconds": "s"}
_NUMBER = re.compile(rf"([+-]?(?:\d+(?:[.,]\d*)?|[.,]\d+)(?:e[+-]?\d+)?) ?({_UNIT})?", re.IGNORECASE)
_THOUSANDS = re.compile(r"[+-]?[1-9]\d{0,2}[.,]\d{3}")
"""A number whose separator may be either a decimal mark or one between thousands."""
_BLANK = re.compile(r":?[-\u2010-\u2015]*:?|x|#?n/?a|nan|null|<na>", re.IGNORECASE)
_COMMENT = re.compile(r'\s*"?((#|%|//)(\s|$)|sep=."?$)', re.IGNORECASE)
_STATED_UNIT = re.compile(
    rf"(?:[(\[_]|\bin |\b(?:latency|latencies|delay|units?)[ ,:/=]+)({_UNIT})(?![\w-])"  # but not "in us-east"
    rf"|(?<!\d )\b(μs|{'|'.join(_UNIT_WORDS)})\b"  # but not "over 60 seconds"
    rf"|^({_UNIT})$",
    re.IGNORECASE | re.MULTILINE,
)
_PLURAL = re.compile(r"(?<=\w)(?<!latency)(?<!delay)(?<!time)\(s\)", re.IGNORECASE)
_ROUND_TRIP = re.compile(r"(?<![a-z])(rtts?|round.?trips?|ping)(?![a-z])", re.IGNORECASE)
_ONE_WAY = re.compile(r"one.?way|hal[fv]|/ ?2\b", re.IGNORECASE)
_NAME_THE_SITES = "write the sites' names in the first row and the first column"


class LatencyParser:
    """Converts the cells of one table to milliseconds.

    Args:
        cells: all of them, which together show whether a comma is the decimal mark.
        unit: the unit of a number that has none.
    """

    def __init__(self, cells: Iterable[Any], unit: str = "ms") -> None:
        numbers = (_NUMBER.fullmatch(_clean(cell)) for cell in cells if isinstance(cell, str) and "," in cell)
        self._has_decimal_commas = any(found and not _THOUSANDS.fullmatch(found[1]) for found in numbers)
        self._unit = unit

    def parse(self, cell: Any) -> float:
        """Return a cell's latency, or raise ValueError with the end of a sentence about that latency."""
        if _is_blank(cell):
            raise ValueError("is missing; write it in milliseconds")
        text = _clean(str(cell))
        if not (found := _NUMBER.fullmatch(text)):
            raise ValueError(f"is {text[:40]!r}; write a finite number of milliseconds, such as 35 or 0.5")
        number, unit = found[1], (found[2] or self._unit).lower()
        if _THOUSANDS.fullmatch(number) and ("," in number) != self._has_decimal_commas:
            raise ValueError(
                f"is {text!r}, whose separator may mark thousands; write {re.sub('[.,]', '', number)} or {number}0"
            )
        latency = float(number.replace(",", ".")) * MS_PER_UNIT[unit]
        if not 0 <= latency < math.inf:
            raise ValueError(f"is {text[:40]}; write a finite number that is 0 or more")
        return round(abs(latency), 9)  # 35000 us must equal 35 ms, and -0 must equal 0


@dataclass(frozen=True)
class Table:
    """A matrix of latencies that has not been validated.

    Attributes:
        columns: the names of the sites, in their order.
        rows: the name and the cells of each row, in any order.
        source: how error messages refer to the table.
        unit: the unit of a number that has none.
    """

    columns: Sequence[str]
    rows: Sequence[tuple[str, Sequence[Any]]]
    source: str = "the matrix of latencies"
    unit: str = "ms"

    @classmethod
    def unnamed(cls, rows: Sequence[Sequence[Any]], source: str = source) -> Table:
        """Return the table of rows without names. The sites are numbered from 0."""
        for number, row in enumerate(rows, 1):
            if len(row) != len(rows):
                raise UsageError(
                    f"{source} is not square: it has {len(rows):,} rows, and row {number} has {len(row):,} latencies; "
                    "give each site one row and one column"
                )
        names = [str(site) for site in range(len(rows))]
        return cls(names, list(zip(names, rows, strict=True)), source)

    def matrix(self) -> Matrix:
        """Return the latency from each site to each site, or raise UsageError."""
        rows = self._rows_in_order()
        parser = LatencyParser((cell for row in rows for cell in row), self.unit)
        pairs = list(combinations(range(len(rows)), 2))

        def latency(one: int, other: int) -> float:
            try:
                return parser.parse(rows[one][other])
            except ValueError as error:
                link = f"{self.columns[one]!r} to {self.columns[other]!r}"
                raise UsageError(f"in {self.source}, the latency from {link} {error}") from None

        def is_empty(one: int, other: int) -> bool:
            return _is_blank(rows[one][other]) or latency(one, other) == 0

        # A single hole is an error, because it may come from a lost cell that has shifted the rest of its row. A
        # triangle of zeros, as from numpy.triu, is empty too.
        is_triangle = all(_is_blank(rows[one][other]) or _is_blank(rows[other][one]) for one, other in pairs)
        is_triangle |= all(is_empty(*pair) for pair in pairs) or all(is_empty(other, one) for one, other in pairs)

        def filled(one: int, other: int) -> float:
            if one == other:
                return 0.0 if _is_blank(rows[one][one]) else latency(one, one)
            is_mirrored = is_triangle and is_empty(one, other) and not _is_blank(rows[other][one])
            return latency(other, one) if is_mirrored else latency(one, other)

        return tuple(tuple(filled(one, other) for other in range(len(rows))) for one in range(len(rows)))

    def _rows_in_order(self) -> list[list[Any]]:
        """Return the cells of each site's row, in the order of the columns."""
        if not self.columns:
            raise UsageError(f"{self.source} has no sites; give each site one row and one column")
        names = [name for name, _ in self.rows]
        for kind, listed, other_kind, others in (
            ("column", self.columns, "row", names),
            ("row", names, "column", self.columns),
        ):
            counts, known = Counter(map(_key, listed)), set(map(_key, others))
            for name in listed:
                if not name:
                    raise UsageError(f"{self.source} has a {kind} without a name; {_NAME_THE_SITES}")
                if counts[_key(name)] > 1:
                    raise UsageError(f"{self.source} has {counts[_key(name)]} {kind}s for {name!r}; keep one")
                if _key(name) not in known:
                    strays = [f", and a {other_kind} for {each!r}" for each in others if _key(each) not in counts]
                    raise UsageError(
                        f"{self.source} has a {kind} for {name!r} but no {other_kind}{''.join(strays[:1])}; "
                        "give each site one row and one column, spelled alike, and remove all others"
                    )
        width = len(self.columns)
        for name, cells in self.rows:
            if not all(map(_is_blank, cells[width:])):
                raise UsageError(
                    f"{self.source} has more cells in the row of {name!r} than it has sites; "
                    "remove the others, and write a decimal point instead of a comma"
                )
        by_name = {_key(name): [*cells, *[""] * width][:width] for name, cells in self.rows}
        return [by_name[_key(name)] for name in self.columns]


def find_table(text: str, source: str) -> Table | None:
    """Return the matrix in a file's text, or None if the text may be a list of edges.

    Raises:
        UsageError: the text is empty or malformed, may be either, or says that it holds round trips.
    """
    lines = [line for line in text.split("\n") if line.strip()]
    rows = _split([line for line in lines if not _COMMENT.match(line)], source)
    if not rows:
        raise UsageError(f"{source} has no latencies; write a matrix, with a row and a column for each site")
    top = rows[: MAX_TITLE_LINES + 1]
    if any({*heading} <= {*map(_key, row)} for row in top for heading in HEADINGS.items()):
        return None
    first_with_numbers = next((at for at, row in enumerate(top) if any(map(_is_number, row))), None)
    if first_with_numbers is None:
        return None
    header_at = _find_header(rows, first_with_numbers)
    start = first_with_numbers if header_at is None else header_at
    # A line without numbers below the table is a footnote, unless it is the empty row of a triangle.
    header = set() if header_at is None else {*map(_key, rows[start])}
    footnotes: Rows = []
    while len(rows) > start + 1 and not any(map(_is_number, rows[-1])) and _key(_first_cell(rows[-1])) not in header:
        footnotes.append(rows.pop())
    table, caption = _without_empty_columns(rows[start:]), [*rows[:start], *footnotes]
    if header_at is not None:
        caption.append(table[0][:1] if _key(table[0][0]) not in {_key(row[0]) for row in table[1:]} else [])
    described = "\n".join([*filter(_COMMENT.match, lines), *(cell for row in caption for cell in row)])
    found = _without_header(table, source) if header_at is None else _with_header(table, source)
    if found is None:
        return None
    if (word := _ROUND_TRIP.search(described)) and not _ONE_WAY.search(described):
        raise UsageError(f"{source} says {word[0]!r}, but latencies are one-way; halve them, and write 'one-way' there")
    return replace(found, unit=_stated_unit(unicodedata.normalize("NFKC", described), source))


def _split(lines: Sequence[str], source: str) -> Rows:
    """Return the cells of each line that has any. A comma is tried last, because it may be the decimal mark."""
    sample = [re.sub('"[^"]*"', "", line) for line in lines[: 3 * MAX_TITLE_LINES]]
    with_numbers = [bare for bare, line in zip(sample, lines, strict=False) if re.search(r"\d", line)]
    separator = next(
        (each for each in "\t;|," if 2 * sum(each in line for line in with_numbers) > len(with_numbers)), " "
    )
    try:
        reader = csv.reader(
            map(_clean, lines) if separator == " " else lines, delimiter=separator, skipinitialspace=True
        )
        rows = [[_clean(cell) for cell in row] for row in reader]
    except csv.Error as error:
        raise UsageError(f"{source} is not a valid table: {error}; check its quotes") from error
    return [row for row in rows if not all(map(_is_blank, row))]


def _find_header(rows: Rows, first_with_numbers: int) -> int | None:
    """Return the index of the row that names the columns, or None if there is none."""
    if first_with_numbers:
        names = {_key(_first_cell(row)) for row in rows[: 3 * MAX_TITLE_LINES]}

        def evidence(at: int) -> tuple[int, int, int]:
            cells = [_key(cell) for cell in rows[at] if not _is_blank(cell) or _key(cell) in names]  # such as NA
            return len(names.intersection(cells[1:])), len(cells), at

        best = max(range(first_with_numbers), key=evidence)
        if evidence(best)[:2] > (0, 1):
            return best
    # The sites may be numbered. A matrix without names is symmetric, so its first row equals its first column too.
    corner, *numbers = _without_empty_columns(rows[first_with_numbers:][:2])[0]
    counts_up = any(numbers == [str(first + at) for at in range(len(numbers))] for first in (0, 1))
    if numbers and not _is_number(corner) and len(rows) > first_with_numbers + 1:
        is_named_by_numbers = _is_number(_first_cell(rows[first_with_numbers + 1]))
        if is_named_by_numbers and (counts_up if _is_blank(corner) else all(map(str.isdecimal, numbers))):
            return first_with_numbers
    return None


def _with_header(table: Rows, source: str) -> Table | None:
    header, *rows = table
    if header[1:2] and all(row[0].isdecimal() and not _is_number(row[1]) and row[1] in header for row in rows):
        header, *rows = (row[1:] for row in table)  # the rows are numbered, as by pandas
    if len(header) < 2 or not rows or _is_edge_list(rows):
        return None
    if any(_key(row[0]) == _key(header[0]) != "" for row in rows):  # R writes no corner cell
        header = ["", *header[: -1 if _is_blank(header[-1]) else None]]
    if _is_number(header[1]) or not any(_is_number(row[0]) for row in rows):
        return Table(header[1:], [(name, cells) for name, *cells in rows], source)
    if len(rows) == len(header) and _has_diagonal(rows):  # only the columns have names
        return Table(header, list(zip(header, rows, strict=True)), source)
    if len(header) > MAX_COLUMNS or len(rows) == len(header):
        raise UsageError(f"{source} has names above its columns but none before its rows; {_NAME_THE_SITES}")
    return None


def _without_header(rows: Rows, source: str) -> Table | None:
    if _is_edge_list(rows):
        return None
    if not any(_is_number(row[0]) or _is_blank(row[0]) for row in rows):  # only the rows have names
        if len(rows[0]) != len(rows) + 1:
            raise UsageError(f"{source} has names before its rows but none above its columns; {_NAME_THE_SITES}")
        return Table([row[0] for row in rows], [(name, cells) for name, *cells in rows], source)
    width = len(rows[0])
    if rows[0] == [*map(str, range(width))] and len(rows) == width + 1 and _has_diagonal(rows[1:]):
        rows = rows[1:]  # pandas numbers the columns
    if width > MAX_COLUMNS or (len(rows) <= width and _has_diagonal(rows)):
        # A triangle without a diagonal has lost its empty row and column, and would be read with one site too few.
        if any(_is_blank(cell) for row in rows for cell in row) and not _has_diagonal(rows, must_be_zero=True):
            raise UsageError(f"{source} has cells without a latency, and no names; {_NAME_THE_SITES}")
        return Table.unnamed(rows, source)
    # Each site usually has the same latency within itself, which gives away a matrix that lacks its last row.
    if len(rows) == width or (2 <= len(rows) < width and len({row[at] for at, row in enumerate(rows)}) == 1):
        raise UsageError(
            f"{source} may be a matrix or a list of edges; {_NAME_THE_SITES}, or source,target,latency above"
        )
    return None


def _is_edge_list(rows: Rows) -> bool:
    """Return whether most rows have a second name, where a matrix has its first latency."""
    return 2 * sum(len(row) > 1 and not (_is_number(row[1]) or _is_blank(row[1])) for row in rows) > len(rows)


def _has_diagonal(rows: Rows, must_be_zero: bool = False) -> bool:
    """Return whether rows without names look like a matrix: the diagonal is blank or zero, or they are symmetric."""
    if all(_is_blank(row[at]) or not re.search("[1-9]", row[at]) for at, row in enumerate(rows) if at < len(row)):
        return True
    return not must_be_zero and rows == [list(column) for column in zip(*rows, strict=True)]


def _without_empty_columns(rows: Rows) -> Rows:
    """Pad the rows to one width, and remove the empty columns."""
    width = max(map(len, rows))
    padded = [row + [""] * (width - len(row)) for row in rows]
    kept = [at for at in range(width) if any(row[at] for row in padded)]
    return [[row[at] for at in kept] for row in padded]


def _stated_unit(caption: str, source: str) -> str:
    """Return the unit that the text around a table states, such as ``latency (us)``, or else milliseconds."""
    words = [found[found.lastindex or 0] for found in _STATED_UNIT.finditer(_PLURAL.sub("", caption))]
    spellings = {"μs": "us", **_UNIT_WORDS}
    # Those capitals are probably the country, and a wrong guess would change every latency by a factor of 1000.
    units = {spellings.get(word.lower(), word.lower()) for word in words if word != "US"}
    if words and len(units) != 1:
        said = " and ".join(map(repr, dict.fromkeys(words)))
        raise UsageError(f"{source} says {said}, which leaves its unit unclear; state one unit, as in 'latency (ms)'")
    return units.pop() if units else "ms"


def _first_cell(row: Sequence[str]) -> str:
    return next(filter(None, row))


def _is_number(cell: str) -> bool:
    return _NUMBER.fullmatch(cell) is not None


def _is_blank(cell: Any) -> bool:
    return cell is None or _BLANK.fullmatch(str(cell).strip()) is not None


def _key(name: str) -> str:
    return _clean(name).casefold()


def _clean(cell: str) -> str:
    """Normalize white space, and variants of characters such as the micro sign and the minus sign."""
    if not cell.isascii():
        cell = unicodedata.normalize("NFKC", cell).replace("\u2212", "-").replace("\u200b", "")
    return " ".join(cell.split())
