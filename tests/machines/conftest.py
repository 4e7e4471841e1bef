from __future__ import annotations

import pytest

from tests.machines import hosts


@pytest.fixture(scope="module")
def able() -> None:
    if missing := hosts.missing():
        pytest.skip(f"no machines can be made here: that takes {missing}")
