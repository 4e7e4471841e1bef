"""The error that is raised when a storage directory or bucket fails."""

from __future__ import annotations

import os

from rayrdma.model.errors import EnvironmentProblem


class StorageProblem(EnvironmentProblem):
    """The storage cannot be reached, or does not accept writes."""


def storage_problem(location: str, cause: str) -> StorageProblem:
    """Return the error to raise for a directory or bucket that has failed."""
    return StorageProblem(f"storage at {location} failed: {cause}")


def cause_of(error: Exception) -> str:
    """Return the cause of an error in one line, without the text that pyarrow adds around an error number."""
    number = getattr(error, "errno", None)
    return os.strerror(number) if number else str(error).partition("\n")[0]
