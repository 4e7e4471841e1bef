"""These tests need the frames, which the fixture of the same name in the parent directory turns off."""

import pytest


@pytest.fixture(autouse=True)
def ordinary_bases_only():
    pass
