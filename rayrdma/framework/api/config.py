"""Settings that apply to all replicated actors of a Ray job."""

from __future__ import annotations

import os
from pathlib import Path

import ray

from rayrdma.framework.code.shipped_modules import imports_for_actor
from rayrdma.framework.persistence.storage_config import (
    STORAGE_PATH_VARIABLE,
    JobStorage,
    check_seconds_options,
    set_job_storage,
)
from rayrdma.framework.storage.paths import normalize_storage_path


def init(storage_path: str | Path, flush_seconds: float | None = None, keep: float | None = None) -> None:
    """Set the default storage path for the replicated actors that this job creates or looks up.

    The setting applies from now on, also in the job's Ray tasks and actors. An actor's own ``storage_path`` takes
    precedence. Only named actors are stored. If you call `ray.init`, call it first.

    Args:
        storage_path: a directory that all nodes share, or a bucket such as ``s3://bucket/folder``. If it is empty, the
            environment variable RAYRDMA_STORAGE_PATH applies again.
        flush_seconds: how many seconds of acknowledged calls may be lost if the whole cluster is lost. None means 0.
        keep: how many seconds of history to retain in storage, so that ``rayrdma backup --at`` can recover any state
            within that period. None uses the value that an earlier cluster has stored, or else retains no extra
            history.
    Raises:
        UsageError: the storage path is a file, or ``flush_seconds`` or ``keep`` is not a non-negative number.
    """
    check_seconds_options(flush_seconds=flush_seconds, keep=keep)
    if imports_for_actor() and not ray.is_initialized():  # a replay or a dry run must not connect only for this
        os.environ[STORAGE_PATH_VARIABLE] = normalize_storage_path(storage_path)
        return
    set_job_storage(JobStorage(normalize_storage_path(storage_path), flush_seconds, keep))
