"""Decides which of the rows in a sweep's folder still hold, and saves new ones."""

from __future__ import annotations

import hashlib
import warnings
from pathlib import Path

import msgspec

from rayrdma.laboratory.faults.listing import list_briefly
from rayrdma.laboratory.results.quantities import format_count
from rayrdma.laboratory.results.result import BLOCKED, UNKNOWN
from rayrdma.laboratory.used_files import Digests, have_changed
from rayrdma.model.errors import UsageError
from rayrdma.version import VERSION

from .columns import RowLayout
from .grid import Grid
from .rows import ERROR, INVALID, LOST, TIMEOUT, Point, Row
from .settings import LIVE
from .sketches import Sketches
from .table import Table, write_file

RESULTS, OUTDATED, REPLAYS, SKETCHES, FILES = "results.csv", "outdated.csv", "replays", "samples", "files.json"
EDITED = "edited"
"""Stands for the digest of a file that was edited while the sweep ran. No content has it."""
DEFINING_SETTINGS = (
    *("engine", "schedule", "memories", "transport", "machines", "duration", "links"),
    *("crash", "pause", "partition", "byzantine"),
)
"""The settings that all rows of a folder share. The others are limits, which only decide whether a run gets to end."""


class SavedRows:
    """The rows of a locked folder that belong to a grid.

    Attributes:
        rows: the row of each point that need not run again.
    Raises:
        UsageError: the folder holds another sweep, or a damaged table. It is then left as it was.
    """

    def __init__(self, folder: Path, grid: Grid) -> None:
        self._folder = folder
        self._grid = grid
        self._table = Table(folder / RESULTS, RowLayout())
        self.rows: dict[Point, Row] = {}
        found = self._table.load()
        self._files = self._load_files()
        self._edited = {protocol for protocol, files in self._files.items() if have_changed(files)}
        outdated = []
        for row in found:
            if self._is_measurement(row) and not self._is_current(row):
                outdated.append(row)
            elif row.point in grid and self._is_current(row) and not self._may_end_otherwise(row):
                self.rows.setdefault(row.point, row)
        if outdated:
            self._set_aside(outdated)
        if versions := sorted({row.version for row in self.rows.values()} - {VERSION}):
            warnings.warn(
                f"{folder} has rows of rayrdma {' and '.join(versions)}, which {VERSION} keeps; "
                "to measure all points with one version, choose another directory with --out",
                stacklevel=1,
            )
        if len(self.rows) < len(found) or not found:
            self._table.replace(self.rows.values())
        # Only now that their rows are gone may the old digests be forgotten.
        if unused := self._files.keys() - {point.protocol for point in self.rows}:
            self._save_files({protocol: files for protocol, files in self._files.items() if protocol not in unused})

    def _load_files(self) -> dict[str, Digests]:
        """Return the files that the points of each protocol have read. Sweeps up to 0.5.0 have recorded none."""
        path = self._folder / FILES
        try:
            return msgspec.json.decode(path.read_bytes(), type=dict[str, Digests])
        except FileNotFoundError:
            return {}
        except (OSError, msgspec.MsgspecError) as error:
            raise UsageError(f"cannot read {path}; restore it, or choose another directory with --out") from error

    def _save_files(self, files: dict[str, Digests]) -> None:
        write_file(self._folder / FILES, msgspec.json.format(msgspec.json.encode(files, order="sorted")))
        self._files = files

    def add_files(self, protocol: str, files: Digests) -> None:
        """Save the files that a point has read. Call this before `add`, so that no row lacks its files."""
        known = self._files.get(protocol, {})
        merged = {**known, **{path: new if known.get(path, new) == new else EDITED for path, new in files.items()}}
        if merged != known:
            self._save_files(self._files | {protocol: merged})

    def _is_measurement(self, row: Row) -> bool:
        """Return whether a row must never be lost. Raise UsageError if it is one of another sweep."""
        if row.verdict in (INVALID, LOST):  # so that a mistyped size can be corrected
            return False
        if other := self._foreign_part(row):
            raise UsageError(
                f"{self._folder} holds another sweep, with {other}; a sweep can only grow, "
                "so include that, or choose another directory with --out"
            )
        return True

    def _foreign_part(self, row: Row) -> str:
        """Describe what a row has and the grid lacks. Return nothing if it is one of the grid's runs."""
        if row.point not in self._grid:
            return str(row.point)
        expected = self._grid.job(row.point).settings.cells()
        for name in DEFINING_SETTINGS:
            if (value := getattr(row, name)) != expected[name]:
                return f"the default of --{name}" if value in (None, "") else f"--{name} {value}"
        return ""

    def _is_current(self, row: Row) -> bool:
        if self._foreign_part(row) or row.protocol in self._edited:
            return False
        return row.digest == self._grid.job(row.point).digest

    def _may_end_otherwise(self, row: Row) -> bool:
        settings = self._grid.settings
        has_other_limits = (row.timeout, row.max_events) != (settings.timeout, settings.max_events)
        # Up to 0.5.0, a failure after the start could be called invalid, and the loss of an actor blocked.
        if row.version != VERSION and (row.verdict == INVALID or (row.engine, row.verdict) == (LIVE, BLOCKED)):
            return True
        if (row.engine, row.verdict) == (LIVE, ERROR):  # an actor that raises an error reports no files
            return True
        if row.samples and not (self._folder / row.samples).is_file():  # the figures would silently lack this run
            return True
        return row.verdict == LOST or (has_other_limits and row.verdict in (TIMEOUT, UNKNOWN))

    def _set_aside(self, rows: list[Row]) -> None:
        outdated = Table(self._folder / OUTDATED, RowLayout())
        kept = set(outdated.load())  # an earlier start may have been killed before it removed them from the results
        outdated.append(row for row in rows if row not in kept)
        names = list_briefly([*dict.fromkeys(row.protocol for row in rows)])
        what = "the code or the graph file"
        if self._edited.intersection(row.protocol for row in rows):
            what = "a file"
        elif any(self._grid.job(row.point).sites for row in rows):
            what = "the code, the graph file or the matrix of latencies"
        warnings.warn(
            f"{what} of {names} has changed, so {format_count(len(rows), 'point')} will run "
            f"again; the old rows are in {outdated.path}",
            stacklevel=1,
        )

    def add(self, row: Row, replay: bytes | None, sketches: bytes | None = None) -> None:
        """Save a finished point. Its files come first, so that no row links to a missing one."""
        name = hashlib.sha256(repr((row.point, row.digest)).encode()).hexdigest()[:16]
        for column, directory, content in ("replay", REPLAYS, replay), ("samples", SKETCHES, sketches):
            if content is not None:
                write_file(self._folder / directory / f"{name}.json", content)
                row = msgspec.structs.replace(row, **{column: f"{directory}/{name}.json"})
        self._table.append([row])
        self.rows[row.point] = row

    def sketches_of(self, row: Row) -> Sketches:
        """Return the sketches of a row's samples.

        Raises:
            UsageError: their file is damaged.
        """
        path = self._folder / row.samples
        try:
            return msgspec.json.decode(path.read_bytes(), type=Sketches) if row.samples else {}
        except (OSError, msgspec.MsgspecError) as error:
            raise UsageError(f"cannot read {path}; delete it, and its point runs again") from error

    def sort(self) -> list[Row]:
        """Put the rows into the grid's order, which does not depend on which point finished first, and return them."""
        rows = sorted(self.rows.values(), key=self._grid.position)
        self._table.replace(rows)
        return rows
