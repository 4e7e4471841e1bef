"""Resolves an actor's storage path: from its own options, else from `rayrdma.init`, else from the environment."""

from __future__ import annotations

import logging
import os
from pathlib import Path

import msgspec
import ray
from ray.experimental.internal_kv import _internal_kv_get, _internal_kv_put

from rayrdma.framework.node.shared_credentials import share_credentials
from rayrdma.framework.spec.actor_spec import Storage
from rayrdma.framework.spec.settings import Settings
from rayrdma.framework.storage.paths import actor_path_of, is_bucket, normalize_storage_path, storage_path_of
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE, Record
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.nodes import NAMESPACE, connection, this_job
from rayrdma.system.ray_support.variables import worker_variables

STORAGE_PATH_VARIABLE = "RAYRDMA_STORAGE_PATH"
NOT_STORED_WARNING_KEY = "an object is not stored"
"""The key in Ray's key-value store that records that this cluster has already warned about an unstored actor."""

_seen_warning_keys: set[tuple[str, tuple[str, str] | None]] = per_process(set)
logger = logging.getLogger(__name__)


class JobStorage(Record, frozen=True):
    """The storage options that a Ray job passed to `rayrdma.init`. An empty or None field was not specified."""

    storage_path: str = ""
    flush_seconds: float | None = None
    keep: float | None = None


_read_job = msgspec.msgpack.Decoder(JobStorage).decode


def set_job_storage(job: JobStorage) -> None:
    """Publish the storage settings of this Ray job to all of its processes, with the credentials for its bucket."""
    _internal_kv_put(_job_key(), ENCODE(job), namespace=NAMESPACE)
    share_credentials(job.storage_path)


def job_storage() -> JobStorage:
    """Return the storage settings of this Ray job."""
    encoded = _internal_kv_get(_job_key(), namespace=NAMESPACE)
    return JobStorage() if encoded is None else _read_job(encoded)


def _job_key() -> str:
    return f"storage of job {this_job()}"


def resolve_storage(name: str, storage_path: str | Path | None, settings: Settings | None = None) -> Storage | None:
    """Return where and how an actor is stored, or None if it is not stored and so ends with its Ray cluster.

    Args:
        name: the actor's full name. An actor without a name is never stored.
        storage_path: the actor's own option. None falls back to the job and then to the environment, and an empty
            string disables storage.
        settings: the options that the actor is created with; None if it cannot be recreated from its name alone.
    """
    if not name or storage_path == "":
        return None
    job = job_storage()
    path = storage_path or job.storage_path or _path_from_environment()
    if not path:
        return None
    actor_path = actor_path_of(path, name)
    if is_bucket(actor_path):
        share_credentials(storage_path_of(actor_path))

    def resolve(option: str) -> float:
        values = (getattr(source, option, None) for source in (settings, job))
        return next((value for value in values if value is not None), 0.0)

    # Store the job's retention time with the actor, because later jobs may not specify it.
    if settings is not None and settings.keep is None:
        settings = msgspec.structs.replace(settings, keep=job.keep)
    return Storage(name, actor_path, settings, resolve("flush_seconds"), resolve("keep"))


def check_storage_path(storage_path: str | Path | None) -> None:
    """Raise UsageError if the storage path is malformed or names a file. This check is cheap, and needs no Ray."""
    # Before Ray is initialized, `rayrdma.init` cannot have set a path for the job, so check the environment's.
    if storage_path is None and not ray.is_initialized():
        storage_path = _path_from_environment()
    normalize_storage_path(storage_path or "")


def _path_from_environment() -> str:
    if (path := os.environ.get(STORAGE_PATH_VARIABLE)) is None:  # `ray.init` sets its env_vars only in workers
        path = worker_variables().get(STORAGE_PATH_VARIABLE, "")
    if path and "://" not in path and not os.path.isabs(os.path.expanduser(path)):
        normalize_storage_path(path)  # rejects a mistyped URI first, because the error below would show its credentials
        raise UsageError(
            f"{STORAGE_PATH_VARIABLE}={path} is relative to each process's working directory; use an absolute path"
        )
    return path


def warn_not_stored(name: str) -> None:
    """Warn that an actor is not stored. Only the first such actor in a Ray cluster causes a warning."""
    _warn_once(
        NOT_STORED_WARNING_KEY,
        f"{name!r} is not stored, and will be lost when this Ray cluster stops; to store actors, call "
        f"rayrdma.init(storage_path=...) or set {STORAGE_PATH_VARIABLE}",
    )


def _warn_once(key: str, message: str) -> None:
    """Log a warning, unless a process of this Ray cluster has already logged one with this key."""
    # Skipping known keys saves a request to Ray's key-value store, which takes longer than creating a pooled actor.
    if (seen := (key, connection())) not in _seen_warning_keys:
        _seen_warning_keys.add(seen)
        if not _internal_kv_put(key, b"", overwrite=False, namespace=NAMESPACE):
            logger.warning(message)


def publish_takeover(instance_id: str) -> None:
    """Record in this Ray cluster that another cluster took over an actor, so that local handles do not take it back."""
    _internal_kv_put(f"taken {instance_id}", b"", namespace=NAMESPACE)


def was_taken_over(instance_id: str) -> bool:
    """Return whether another cluster took over the actor with this instance id from this cluster."""
    return _internal_kv_get(f"taken {instance_id}", namespace=NAMESPACE) is not None


def check_seconds_options(**options: float | None) -> None:
    """Raise UsageError unless each option is None or a non-negative number of seconds."""
    for name, seconds in options.items():
        if seconds is not None and not (isinstance(seconds, int | float) and seconds >= 0):
            raise UsageError(f"{name} must be a non-negative number of seconds, not {seconds!r}")
