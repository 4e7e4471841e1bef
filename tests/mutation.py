"""The known mistakes by name, and others under the seeded schedules of the tests."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

import pytest

from rayrdma.laboratory.checks.observation import Violation
from rayrdma.laboratory.mutants import MUTANTS
from rayrdma.laboratory.mutants.mutant import Mutant
from rayrdma.model.protocol import Protocol


def known(name: str) -> Mutant:
    """The mutant of this name, protocol and all."""
    return next(mutant for mutant in MUTANTS if str(mutant) == name)


def mistakes_in(*protocols: type[Protocol]) -> list[Mutant]:
    """Their mutants that do harm."""
    return [mutant for mutant in MUTANTS if mutant.protocol in protocols and not mutant.harmless]


def reject_missing_names(violations: Iterable[Violation]) -> None:
    """Fail the test if the simulator has reported a NameError or an AttributeError as a violation.

    Such a mutant uses a name that the source no longer has, so catching it says nothing about the checks.
    """
    for violation in violations:
        if re.search(r"\b(NameError|AttributeError)\b", violation.what):
            pytest.fail(f"the mutant uses a name that does not exist: {violation}")


@contextmanager
def rejecting_missing_names() -> Iterator[None]:
    """Fail the test if a mutated module raises a NameError or an AttributeError in this block, even a handled one.

    Code that runs users' methods turns every exception into a result, which a test would take for the mutant's bug.
    """
    errors: list[BaseException] = []

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        if not frame.f_code.co_filename.endswith("]"):  # `mutate` appends "[name]" to the file name
            return None
        frame.f_trace_lines = False
        if event == "exception":
            _, error, traceback = argument
            if isinstance(error, NameError | AttributeError) and traceback.tb_next is None:  # raised in this frame
                errors.append(error)
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(previous)
    if errors:
        pytest.fail(f"the mutant uses a name that does not exist: {errors[0]!r}")


class SeededMutant(Mutant):
    """One whose diff says in how many schedules it has to show, or, if it is harmless, must not."""

    @property
    def budget(self) -> int:
        return int(self.shows[0])

    def first_caught(self, seeds: Iterable[int]) -> tuple[int, list[Violation]] | None:
        """The first of these schedules that shows the mistake, with what the checks say."""
        raise NotImplementedError
