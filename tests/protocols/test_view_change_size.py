"""PBFT's largest message grows with n squared, so a run that could exceed the limit is refused before it starts."""

import pytest

from rayrdma import Crash, Experiment, ScalingConfig, UsageError


def test_only_a_run_whose_view_change_could_be_too_large_is_refused():
    Experiment("pbft", scaling=ScalingConfig(600), faults=[Crash(process=0)]).scenario()
    Experiment("pbft", scaling=ScalingConfig(700)).scenario()
    with pytest.raises(UsageError, match=r"a view change of pbft needs a message of .* use fewer processes"):
        Experiment("pbft", scaling=ScalingConfig(700), faults=[Crash(process=0)]).scenario()
