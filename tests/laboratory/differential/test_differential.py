"""The quick part of the differential test."""

import pytest

from .compare import differences
from .generate import TWISTS


@pytest.mark.parametrize("twist", range(len(TWISTS)), ids=TWISTS)
def test_a_run_and_a_search_give_the_right_verdict(twist, tmp_path):
    assert [line for turn in range(10) for line in differences(turn * len(TWISTS) + twist, tmp_path)] == []


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("twist", range(len(TWISTS)), ids=TWISTS)
def test_ray_gives_the_right_verdict(on_ray, twist, tmp_path):
    assert differences(twist, tmp_path, on_ray=True) == []
