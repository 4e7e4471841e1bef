"""One small measurement of the table for all its tests."""

from __future__ import annotations

import pytest

from rayrdma.laboratory.studies.claims.measure import measure_table
from rayrdma.laboratory.studies.claims.table import Table

SCHEDULES = 30
"""Of a bound."""


@pytest.fixture(scope="session")
def simulated(tmp_path_factory: pytest.TempPathFactory) -> Table:
    return measure_table("sim", tmp_path_factory.mktemp("runs"), schedules=SCHEDULES, sizes=(10, 100))
