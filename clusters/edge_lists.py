"""Parse edge lists and adjacency lists, as typed by hand or exported from a spreadsheet.

Names are separated by whitespace, tabs, semicolons or commas. A name that contains a separator must be quoted. A line
that starts with ``#`` and a space is a comment. Ambiguous input is either rejected or parsed with a warning that states
how it was interpreted.
"""

from __future__ import annotations

import csv
import re
import shlex
import unicodedata
import warnings
from collections.abc import Iterator, Sequence
from decimal import Decimal
from itertools import combinations, pairwise, takewhile, zip_longest
from pathlib import Path
from typing import NamedTuple

from rayrdma.clusters.parsed_graph import ParsedGraph
from rayrdma.model.errors import UsageError

from .weights import check_weights, has_weights, weight_among

SEPARATORS = {"\t": "a tab", ";": "';'", ",": "','", " ": "a space"}
MAX_NAME_CHARACTERS = 1000
"""The maximum length of a node name, in characters."""
MAX_TITLE_LINES = 20
"""The maximum number of lines above a header."""
HEADINGS = {
    "source": "target", "from": "to", "src": "dst", "node1": "node2", "node_1": "node_2", "start": "end",
    "fromnodeid": "tonodeid",
}  # fmt: skip
"""Common header names for the two endpoint columns of an edge list, as first column -> second column."""
_HEADER = re.compile(r"\A#.*(?=\n# GMT )")
"""Matches the first line of the comment that networkx writes at the top of an adjacency list."""
_DATA = re.compile(r"""([ \t,;]?)\{(['"].*)?\}[ \t]*$""", re.MULTILINE)
"""Matches the edge attributes that networkx appends to a line, such as ``{'weight': 7}``."""
_ATTRIBUTE = re.compile(r"""['"]([^'"]+)['"]: *(?:np\.\w+\()?['"]?([^,'"})]*)""")
"""Matches the name and the value of one of those attributes."""
_COLUMNS = re.compile(r"\A((?:#.*\n)*)#(.*[\t,;].*)")
"""The last comment line before the first data line, if it contains a separator and so may be a header row."""
# Spreadsheets use a line such as "sep=;" to declare the separator.
_COMMENT = re.compile(r"(#|%|//)(\s|$)|sep=.$", re.IGNORECASE)
_DIRECTED_COMMENT = re.compile(r"#\s+Directed graph\s*([(:,;]|$)|%\s+asym\b", re.IGNORECASE)
"""The comments with which the collections SNAP and KONECT declare that each line is a one-way edge."""
_BIPARTITE_COMMENT = re.compile(r"%\s+bip\b", re.IGNORECASE)
"""The comment with which KONECT declares that each column numbers its own nodes."""
_QUOTED = re.compile(r'(?:^|(?<=[\s,;]))"[^"]*"?', re.MULTILINE)
"""A quoted cell, which may span several lines."""
_TWO_WORDS = re.compile(r"\s*\S*[^\s,;]\s+[^\s,;]\S*\s*")
_DECIMAL_COMMA = re.compile(r"[^,\t;]+[\t;][^,\t;]+[\t;] *[+-]?\d+,\d+")
_SPACED_DECIMAL_COMMA = re.compile(r"[^\s,]+ +[^\s,]+ +[+-]?\d+,\d+")
"""Two names and a weight such as ``1,5``, separated by tabs or semicolons, or by spaces."""
_SUSPICIOUS_NAMES = {
    r"^([-\u2013\u2014?.]+|#?N/A|NaN|NULL)$": "leave the cell empty if a node has no edge, or put it in quotes",
    r"(^| )#": "put a name with '#' in quotes, and a comment on a line of its own",
    r"^[([{]|:$": "remove brackets and colons, or put it in quotes; save lists of neighbours as .adjlist",
    r"^```": "remove the Markdown fences around the table",
    r"^[\d.]+( [\d.]+)+$": "write one edge per line, such as 0 1",
}
"""Patterns of unquoted names that are probably input errors, each with the advice for its error message."""
_SPELLED_NUMBER = re.compile(r"[+-]?\d+(\.0*|(\.\d*)?[eE][+-]\d{1,3})?")
"""A number as a spreadsheet may spell it. An exponent needs its sign, because ``1e3`` may be a hexadecimal name."""
_HEAD = re.compile(r"\s*([^\s\"#].*?)\s*:(?=\s|$)")
"""The start of an adjacency list line in the form ``node:``."""


class Row(NamedTuple):
    """One parsed line of a graph file.

    Attributes:
        fields: the cells of the line.
        quoted: True if the line contains a quoted cell.
        spaced: True if the cells are separated by whitespace only.
    """

    file: Path
    line: int
    fields: list[str]
    quoted: bool = False
    spaced: bool = False

    def error(self, what: str) -> UsageError:
        """Return a `UsageError` whose message is this line's position followed by ``what``."""
        return UsageError(f"line {self.line} of {self.file} {what}")


def read_edge_list(text: str, file: Path, columns: Sequence[str] = ()) -> ParsedGraph:
    """Parse an edge list: one edge per line. A line with a single name is a node without edges.

    The edges may have a header, and a title above it. The endpoints come from the two ``columns`` if they are given,
    and otherwise from columns with common names, such as ``source,target``. Other columns are ignored, except
    for a weight. Without a header, they must be numbers that follow the endpoints, and the first is the weight. A
    comment of SNAP or KONECT may declare the graph directed or bipartite.
    """
    text, columns = unicodedata.normalize("NFC", text), [unicodedata.normalize("NFC", name) for name in columns]
    declared_directed = _find_comment(_DIRECTED_COMMENT, text)
    declared_bipartite = _find_comment(_BIPARTITE_COMMENT, text)
    text = _COLUMNS.sub(lambda found: _uncomment(found, columns), text)
    title, text = _split_title(text, file, columns)
    rows, graph = list(_rows(text, file)), ParsedGraph(file)
    if not rows:
        return graph
    if declared_directed:
        graph.one_way_advice = f"remove line {declared_directed}, which declares the graph directed"
    # If networkx's edge attributes follow the first line, that line is an edge and not a header.
    by_networkx = _DATA.search(text.split("\n", rows[0].line)[rows[0].line - 1])
    ends = _named_endpoint_columns(rows[0], columns) if columns or by_networkx else _guess_endpoint_columns(rows)
    heading = [name.lower() for name in rows[0].fields] if ends else []
    (source, target), width = sorted(ends) or (0, 1), len(heading) or 2
    weights = _networkx_weights(text)
    if not heading and has_weights(table := [row.fields for row in rows]):
        check_weights(table, file)
        weights = {row.line: row.fields[2] for row in rows if len(row.fields) > 2}
        rows = [row._replace(fields=row.fields[:2]) for row in rows]
    for row in rows[1:] if heading else rows:
        if len(row.fields) > width:
            raise row.error(
                f"has {row.fields[width]!r} after {'its last column' if heading else 'the two names of an edge'}; "
                "give every edge a numeric weight or none, or name all columns in the first line and select the two "
                "endpoints with --columns A,B (save a matrix as .mtx, and lists of neighbours as .adjlist)"
            )
        cells = row.fields + [""] * (width - len(row.fields))
        names = [*filter(None, (cells[source], cells[target]))]
        if len(names) < 2 and (not cells[source] or any(cells[target:])):
            raise row.error(
                f"has {[*names, *filter(None, cells)][0]!r}, but not the other end of an edge; write both names in "
                "each line, even if cells were merged, and remove totals"
            )
        if columns and row.fields == rows[0].fields:
            raise row.error("repeats the header; remove it")
        marked_directed = "type" in heading and cells[heading.index("type")].lower() == "directed"
        weight = weight_among(dict(zip(heading, cells, strict=True))) if len(heading) > 2 else weights.get(row.line, "")
        _add(graph, row, names, bool(declared_directed) or marked_directed, weight)
    _check_one_spelling(graph)
    _check_title_is_no_edge(title, len(heading), graph)
    for row in rows:
        for cell in graph.names.keys() & row.fields if row.quoted and not row.spaced else ():
            if re.search("[,;]", cell) and all(part.strip() in graph.names for part in re.split("[,;]", cell)):
                raise row.error(f"has {cell!r} in one cell, and each part is a node; write one edge per line")
    for index, column in enumerate(rows[0].fields if columns else ()):
        others = {row.fields[index] for row in rows[1:] if index < len(row.fields) and index not in ends}
        if any(name in graph.names and not name.isdecimal() for name in others):
            warnings.warn(f"the column {column!r} of {file} is ignored, although it contains node names", stacklevel=1)
    if not heading and not by_networkx:
        _check_first_line_is_edge(rows)
        if re.match('"?0"?[\t,;]"?1"?\n', text):  # pandas writes the header "0,1" for unnamed columns
            warnings.warn(f"line 1 of {file} is read as an edge; if it is a header, pass --columns 0,1", stacklevel=1)
    if declared_bipartite:
        graph.separate_sides()
    return graph


def _networkx_weights(text: str) -> dict[int, str]:
    """Return the weights among the attributes that networkx appends, by the number of their line."""
    lines = enumerate(text.split("\n") if "{" in text else (), 1)
    return {at: weight_among(dict(_ATTRIBUTE.findall(data[0]))) for at, line in lines if (data := _DATA.search(line))}


def _find_comment(comment: re.Pattern[str], text: str) -> int:
    """Return the number of the line at the top of the file that starts with ``comment``, or 0 if there is none."""
    top = text.split("\n", MAX_TITLE_LINES)[:MAX_TITLE_LINES]
    return next((number for number, line in enumerate(top, 1) if comment.match(line.strip())), 0)


def read_adjacency_list(text: str, file: Path) -> ParsedGraph:
    """Parse an adjacency list: each line has a node, an optional colon, and the node's neighbours."""
    graph, rows = ParsedGraph(file), _neighbourhoods(text, file)
    heads = {row.fields[0]: row.line for row in reversed(rows)}
    for row in rows:
        name, *neighbours = row.fields
        # A repeated first name suggests a METIS file, whose lines list only the neighbours and omit the node itself.
        if heads[name] != row.line:
            raise row.error(f"begins with {name!r}, as line {heads[name]} does; begin each line with a different node")
        _add(graph, row, [name])
        for other in neighbours:
            if row.spaced and not row.quoted and other not in heads and not other.isdecimal():
                raise row.error(f"has {other!r}, which may be part of a name; quote names, or give it its own line")
            _add(graph, row, [name, other])
    _check_one_spelling(graph)
    return graph


def _neighbourhoods(text: str, file: Path) -> list[Row]:
    lines = unicodedata.normalize("NFC", text).split("\n")
    heads = {number: head for number, line in enumerate(lines, 1) if (head := _HEAD.match(line))}
    for number, head in heads.items():
        lines[number - 1] = lines[number - 1][head.end() :]
    rows = list(_rows("\n".join(lines), file))
    if heads:
        for row in rows:
            if row.line not in heads:
                raise row.error("has no ':' after its node, but other lines do; add one")
            row.fields.insert(0, _clean(heads.pop(row.line)[1]))
        return sorted(rows + [Row(file, line, [_clean(head[1])]) for line, head in heads.items()])
    _check_first_line_not_count(rows)
    neighbour = "".join(name for row in rows for name in row.fields[1:])
    if neighbour and ":" not in neighbour and all(":" in row.fields[0] and not row.quoted for row in rows):
        raise rows[0].error(
            f"has {rows[0].fields[0]!r}, which may be a node and its neighbour; write ': ', or quote it"
        )
    return rows


def _rows(text: str, file: Path) -> Iterator[Row]:
    data = _DATA.search(text)
    by_networkx = _HEADER.match(text) or (data and data[1] == " ")
    text = _DATA.sub("", _HEADER.sub("#", text))
    lines = [(number, line.rstrip().lstrip(" ")) for number, line in enumerate(text.split("\n"), 1)]
    lines = [(number, line) for number, line in lines if line and not _COMMENT.match(line)]
    separator = " " if by_networkx else _separator("\n".join(line for _, line in lines), file)
    spaced = separator == " "
    cleaned = (f"{_clean(line) if spaced else line}\n" for _, line in lines)
    reader = csv.reader(cleaned, delimiter=separator, skipinitialspace=True, strict=True)
    while reader.line_num < len(lines):  # a quoted cell may span several lines
        number, line = lines[reader.line_num]
        row = Row(file, number, [], '"' in line and bool(_QUOTED.search(line)), spaced)
        try:
            fields = [cell if spaced or "\n" in cell else _clean(cell) for cell in next(reader)]
        except csv.Error as error:
            raise row.error(f"has malformed quotes: {error}") from error
        if line[0] == "#":
            raise row.error("begins with '#'; add a space after it for a comment, or quote it if it is a name")
        if spaced and "#" in fields:  # drop a trailing comment
            fields = fields[: fields.index("#")]
        if separator not in line and " " in line and len(fields) == 1 and '"' not in line:
            raise row.error(f"has no {SEPARATORS[separator].removeprefix('a ')}, which separates names elsewhere")
        while fields and not fields[-1]:
            fields.pop()
        if any(len(name) > MAX_NAME_CHARACTERS for name in fields):
            raise row.error(f"has a name of over {MAX_NAME_CHARACTERS} characters; check that the file is a graph")
        if fields:
            yield row._replace(fields=fields)


def _clean(text: str) -> str:
    return " ".join(text.split())


def _separator(text: str, file: Path) -> str:
    bare = _QUOTED.sub("", text).split("\n")
    found = [separator for separator in "\t;," if any(separator in line for line in bare)]
    if len(found) > 1 and all(map(_DECIMAL_COMMA.fullmatch, bare)):
        found.remove(",")
    if len(found) > 1:  # keep the candidates that occur equally often in every line; the others are part of names
        found = [separator for separator in found if len({line.count(separator) for line in bare}) == 1] or found
    elif found == [","] and all(map(_SPACED_DECIMAL_COMMA.fullmatch, bare)):
        found.append(" ")  # ambiguous: "a b 1,5" may have the weight 1.5, or join "a b 1" and 5
    elif found and found != ["\t"] and all(_TWO_WORDS.fullmatch(line) for line in bare):
        found.append(" ")  # ambiguous: "a,b c" may be a and "b c", or "a,b" and c
    if len(found) > 1:
        either = " or ".join(SEPARATORS[separator] for separator in found)
        raise UsageError(f"{file} may separate names by {either}; quote the names that contain one of them")
    return found[0] if found else " "


def _add(graph: ParsedGraph, row: Row, names: list[str], directed: bool = False, weight: str = "") -> None:
    """Validate ``names`` and add them as nodes. If there are two, also add the edge between them."""
    for name in names:
        if name not in graph.names:
            if re.search(r"^$|[\x00-\x1f\x7f-\x9f]", name):
                raise row.error(f"has the name {name!r}; a name cannot be empty or contain control characters")
            if not row.quoted and name.count("(") != name.count(")"):
                raise row.error(f"has the name {name!r}; remove the unmatched bracket, or put it in quotes")
            for odd, advice in _SUSPICIOUS_NAMES.items():
                if not row.quoted and re.search(odd, name):
                    raise row.error(f"has the name {name!r}; {advice}")
            graph.node(name)
    if len(names) == 2:
        graph.edge(names[0], names[1], directed, row.line, weight)


def _check_one_spelling(graph: ParsedGraph) -> None:
    """Reject two spellings of one name or number ("Ann" and "ann", "1" and "1.0" or "1E+00").

    Also reject a file that has no edges and non-numeric names, because its separator was probably not recognised.
    """
    spelled: dict[str | Decimal, str] = {}
    for name in graph.names:
        number = _SPELLED_NUMBER.fullmatch(name)
        seen = "".join(filter(str.isprintable, unicodedata.normalize("NFKC", name).casefold())).rstrip(".")
        if (other := spelled.setdefault(Decimal(name) if number else seen, name)) != name:
            both = f"{graph.source} has the nodes {other!r} and {name!r}"
            raise UsageError(f"{both}; use one spelling, or use a .json file if they are different nodes")
    if not graph.edges and not all(isinstance(each, Decimal) for each in spelled):
        raise UsageError(f"{graph.source} has no line with two names; write an edge as: ann bob")


def _uncomment(found: re.Match[str], columns: Sequence[str]) -> str:
    """Remove the ``#`` from a matched comment if the comment is really a header row.

    The comment is a header if it names the requested ``columns``. If none were requested, it must have more than two
    cells, including a pair from `HEADINGS`.
    """
    named = {cell.strip().lower() for cell in re.split("[\t,;]", found[2])}
    wanted = [{*map(str.lower, columns)}] if columns else [{*usual} for usual in HEADINGS.items() if len(named) > 2]
    return found[1] + found[2] if any(ends <= named for ends in wanted) else found[0]


def _split_title(text: str, file: Path, columns: Sequence[str]) -> tuple[list[Row], str]:
    """Return the lines above a recognized header, and the text in which those lines are blank.

    This comes before parsing, because a title need not follow the table's separator or its rules for quotes.
    """
    lines = text.split("\n", MAX_TITLE_LINES + 1)
    # A line with networkx's attributes is an edge, whatever its nodes are called, so no header comes after it.
    candidates = takewhile(lambda line: not _DATA.search(line), lines[: MAX_TITLE_LINES + 1])
    top = [
        Row(file, number, _loose_cells(line), spaced=not re.search("[\t,;]", line))
        for number, line in enumerate(candidates, 1)
        if not _COMMENT.match(line.strip())
    ]
    wanted = [{*map(str.lower, columns)}] if columns else [{*usual} for usual in HEADINGS.items()]
    # A line with separators is preferred, because a title such as "Source target pairs" looks like a header too.
    headers = sorted((row for row in top if _is_header(row, wanted)), key=lambda row: row.spaced)
    title = [row for row in top if headers and row.line < headers[0].line and row.fields]
    for row in title:
        lines[row.line - 1] = ""
    return title, "\n".join(lines)


def _loose_cells(line: str) -> list[str]:
    """Return the non-empty cells of a line whose separator is not yet known."""
    cell = r' *"[^"]*"|[^\t,;]+' if re.search("[\t,;]", line) else r'"[^"]*"|\S+'
    return [name for found in re.findall(cell, line) if (name := _clean(found).strip('"'))]


def _is_header(row: Row, wanted: list[set[str]]) -> bool:
    cells = [cell.lower() for cell in row.fields]
    # Between spaces, the two names must be adjacent, or the title "Calls from Ann to Bob" would be a header.
    groups = [{*pair} for pair in pairwise(cells)] if row.spaced else [{*cells}]
    return any(ends <= group for ends in wanted for group in groups)


def _check_title_is_no_edge(title: list[Row], width: int, graph: ParsedGraph) -> None:
    """Reject a skipped line that has the header's ``width`` and names a node. Warn if it only has that width."""
    for row in title:
        if len(row.fields) == width and graph.names.keys() & row.fields:
            raise row.error("is above the header, but may be an edge; move it below the header, or remove it")
    # Words are no evidence: most short titles have as many of them as a header.
    if wide := [row.line for row in title if len(row.fields) == width and not row.spaced]:
        warnings.warn(
            f"{graph.where(wide[0])} is skipped as a title; if it is an edge, move it below the header", stacklevel=1
        )


def _named_endpoint_columns(first: Row, columns: Sequence[str]) -> list[int]:
    """Return the indices of the named columns in the header row. An exact match wins; otherwise case is ignored."""
    ends = []
    for name in columns:
        fold = str if name in first.fields else str.lower
        ends += (indices := [index for index, header in enumerate(first.fields) if fold(header) == fold(name)])
        if len(indices) != 1:
            raise first.error(f"has {len(indices) or 'no'} columns called {name!r}; choose two of {first.fields[:20]}")
    return ends


def _guess_endpoint_columns(rows: list[Row]) -> list[int]:
    """Return the indices of the two endpoint columns if the first row has common names for them, or else []."""
    first, names = rows[0].fields, {name for row in rows[1:] for name in row.fields}
    if names and (first == ["", "0", "1"] or (first == ["0", "1"] and not any(map(str.isdecimal, names)))):
        return _named_endpoint_columns(rows[0], ("0", "1"))  # pandas writes the header "0,1" for unnamed columns
    for row in rows[:10]:
        for usual in HEADINGS.items():
            if {*usual} <= {name.lower() for name in row.fields}:
                ends = _named_endpoint_columns(row, usual)
                if row is not rows[0] or not names.isdisjoint(row.fields[end] for end in ends):
                    raise row.error(
                        "looks like a header, but a header must be the first line and must not name nodes; remove "
                        f"the lines above it, or pass --columns {','.join(usual)} if nodes have these names"
                    )
                _check_endpoints_unambiguous(rows, ends)
                return ends
    return []


def _check_endpoints_unambiguous(rows: list[Row], ends: list[int]) -> None:
    """Reject a guessed pair of endpoint columns if another pair is more plausible.

    For example, ``start`` and ``end`` may hold only numbers, such as years, while two other columns share names.
    """
    columns = zip_longest(*(row.fields for row in rows[1:1000]), fillvalue="")
    words = [{name for name in column if name and not name.isdecimal()} for column in columns][: len(rows[0].fields)]
    if rows[0].fields[ends[0]].lower() != "source" and not any(words[end] for end in ends if end < len(words)):
        for one, other in combinations(range(len(words)), 2):
            if words[one] & words[other]:
                option = _columns_option([rows[0].fields[one], rows[0].fields[other]])
                raise rows[0].error(f"has several columns that may be the ends of edges; choose two with {option}")


def _columns_option(names: list[str]) -> str:
    return f"--columns {shlex.quote(','.join(names if len(names) == 2 else ('A', 'B')))}"


def _check_first_line_is_edge(rows: list[Row]) -> None:
    """Reject a first line that may be a title or a header, because none of its names occurs in another line."""
    _check_first_line_not_count(rows)
    first, others = rows[0].fields, {name for row in rows[1:] for name in row.fields}
    if others and others.isdisjoint(first) and not all(name.isdecimal() for name in first):
        raise rows[0].error(
            f"looks like a header, because no name in {' '.join(first)!r} occurs elsewhere; pass "
            f"{_columns_option(first)} (if it is a title, remove it; if an edge, write source and target above it)"
        )


def _check_first_line_not_count(rows: list[Row]) -> None:
    """Reject a first line that may be a node count, optionally followed by an edge count."""
    if rows and all(name.isdecimal() for row in rows for name in row.fields):
        count, *edges = rows[0].fields
        highest = max((int(name) for row in rows[1:] for name in row.fields), default=1)
        if int(count) >= highest and (not edges or edges == [str(len(rows) - 1)] != ["0"]):
            raise rows[0].error("may be a node count; remove it, or move it down if it names nodes")
