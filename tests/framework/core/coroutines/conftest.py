"""These tests cover ordinary bases and eviction. A base from the frames would hide their failures."""

import pytest


@pytest.fixture(autouse=True)
def ordinary_bases_only(without_frames):
    pass
