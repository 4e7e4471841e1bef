"""The table in a terminal."""

from __future__ import annotations

import io

import msgspec
import pytest
from rich.console import Console

from rayrdma.laboratory.studies.claims.table import Table
from rayrdma.laboratory.studies.claims.terminal import show_table


def shown(table: Table, width: int) -> list[str]:
    screen = io.StringIO()
    show_table(Console(file=screen, width=width), table)
    return screen.getvalue().splitlines()


@pytest.mark.parametrize("width", [80, 120])
def test_it_fits_one_screen_and_nothing_is_cut_off(simulated: Table, width: int) -> None:
    lines = shown(msgspec.structs.replace(simulated, folder=None), width)
    assert max(map(len, lines)) <= width
    assert len(lines) <= 40
    text = " ".join(" ".join(lines).split())
    assert "…" not in text
    for cell in (cell for row in simulated.rows if not row.beyond for cell in row.cells):
        assert cell.claim in text


def test_what_is_not_as_claimed_is_said_below(simulated: Table) -> None:
    row = simulated.rows[0]
    finding = msgspec.structs.replace(row.cells[0].findings[0], found="blocked in 1 of 30 schedules", holds=False)
    cell = msgspec.structs.replace(row.cells[0], findings=[finding])
    rows = [msgspec.structs.replace(row, cells=[cell, *row.cells[1:]]), *simulated.rows[1:]]
    text = " ".join(" ".join(shown(msgspec.structs.replace(simulated, rows=rows, holds=False), 120)).split())
    assert "✗ 4 of 5" in text
    assert "✗ Shared memory, crash tolerance, at the bound, n = f+1: blocked in 1 of 30 schedules" in text
    assert "some measurements do not match the claims" in text
