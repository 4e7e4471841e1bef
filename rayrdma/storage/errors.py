"""The error of a storage that does not work."""

from __future__ import annotations

import os

from rayrdma.model.errors import EnvironmentProblem


class StorageProblem(EnvironmentProblem):
    """The storage cannot be reached, or does not accept writes."""


def storage_problem(location: str, cause: str) -> StorageProblem:
    """Return the error for a folder or bucket that has failed."""
    return StorageProblem(f"the storage {location} does not work: {cause}")


def cause_of(error: Exception) -> str:
    """Return what went wrong in one line, without the words that pyarrow puts around an error number."""
    number = getattr(error, "errno", None)
    return os.strerror(number) if number else str(error).partition("\n")[0]
