"""Resolves an actor's storage path: from its own options, else from `rayrdma.init`, else from the environment."""

from __future__ import annotations

import logging
import os
from pathlib import Path

import msgspec
import ray
from ray.experimental.internal_kv import _internal_kv_get, _internal_kv_put

from rayrdma.actors.objects.node.shared_credentials import share_credentials
from rayrdma.actors.objects.spec.actor_spec import Storage
from rayrdma.actors.objects.spec.settings import Settings
from rayrdma.actors.ray_support.nodes import NAMESPACE, connection, this_job
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE, Record
from rayrdma.storage.paths import absolute, is_bucket, place_of, storage_path_of

BUCKET_FLUSH = 1.0
"""Seconds for which a bucket may lack what was answered, if nobody says otherwise: it takes long to write there."""
VARIABLE = "RAYRDMA_STORAGE_PATH"
TOLD = "an object is not stored"
"""The key under which a Ray knows that its user was told so."""

_asked: set[tuple[str, tuple[str, str] | None]] = set()
logger = logging.getLogger(__name__)


class JobStorage(Record, frozen=True):
    """What `rayrdma.init` said."""

    storage_path: str = ""
    flush_seconds: float | None = None
    keep: float | None = None


_read_job = msgspec.msgpack.Decoder(JobStorage).decode


def set_job_storage(job: JobStorage) -> None:
    """Publish the storage settings of this Ray job to all of its processes, with the credentials for its bucket."""
    _internal_kv_put(_job_key(), ENCODE(job), namespace=NAMESPACE)
    share_credentials(job.storage_path)


def _job_key() -> str:
    return f"storage of job {this_job()}"


def storage_of(name: str, storage_path: str | Path | None, settings: Settings | None = None) -> Storage | None:
    """Where the object of this full name is stored; None: it ends with its Ray.

    Args:
        storage_path: as the object says it; None: it does not, and empty: nowhere.
        settings: as `Storage` has them.
    """
    if not name or storage_path == "":
        return None
    told = _internal_kv_get(_job_key(), namespace=NAMESPACE)
    job = JobStorage() if told is None else _read_job(told)
    path = storage_path or job.storage_path or _said_by_environment()
    if not path:
        return None
    place = place_of(path, name)
    if bucket := is_bucket(place):
        share_credentials(storage_path_of(place))

    def said(option: str, usual: float) -> float:
        values = (getattr(who, option, None) for who in (settings, job))
        return next((value for value in values if value is not None), usual)

    flush_seconds = said("flush_seconds", BUCKET_FLUSH if bucket else 0.0)
    if settings is not None and settings.keep is None:  # so that later clusters know, whose jobs may not say it
        settings = msgspec.structs.replace(settings, keep=job.keep)
    return Storage(name, place, settings, flush_seconds, said("keep", 0.0))


def expect_folder(storage_path: str | Path | None) -> None:
    """Raise UsageError if a file is where an object is to be stored, before a Ray is started for that object."""
    if storage_path is None and not ray.is_initialized():  # so no job has said anything, either
        storage_path = _said_by_environment()
    absolute(storage_path or "")


def _said_by_environment() -> str:
    path = os.environ.get(VARIABLE, "")
    if path and "://" not in path and not os.path.isabs(os.path.expanduser(path)):
        absolute(path)  # refuses a mistyped URI without showing its credentials
        raise UsageError(f"{VARIABLE}={path} would be another folder for each process; give the whole path")
    return path


def tell_that_it_ends(name: str) -> None:
    """Say in one line that this object is not stored, if it is the first one of this Ray."""
    _tell_once(
        TOLD,
        f"{name!r} is not stored, and ends with this Ray; to keep objects say rayrdma.init(storage_path=...), or set "
        f"{VARIABLE}",
    )


def tell_where(name: str, there: Storage | None, wanted: Storage) -> None:
    """Say in one line that an object that is alive is not stored where somebody believes it is."""
    if there is None or there.place != wanted.place:
        stored = "is not stored, and ends with this Ray" if there is None else f"is stored in {there.where}"
        _tell_once(
            f"{name} {wanted.where}",
            f"{name!r} was made before, and {stored}, not in {wanted.where}; what is there waits for the next Ray",
        )
        return
    for option in "flush_seconds", "keep":
        value = getattr(wanted.settings, option, None)
        if value not in (None, had := getattr(there, option)):
            _tell_once(
                f"{name} {option}", f"{name!r} has {option}={had:g}, and {option}={value:g} from the next Ray on"
            )


def _tell_once(key: str, what: str) -> None:
    if _first_time(key, connection()) and not _internal_kv_put(key, b"", overwrite=False, namespace=NAMESPACE):
        logger.warning(what)


def _first_time(key: str, ray: tuple[str, str] | None) -> bool:
    """Whether this process has not asked Ray for a key yet. To ask takes longer than to make an object in a pool."""
    new = (key, ray) not in _asked
    if len(_asked) > 1_000:
        _asked.clear()
    _asked.add((key, ray))
    return new


def note_taken(birth: str) -> None:
    """Let this Ray know that another one has taken an object. Else its handles here would take it back."""
    _internal_kv_put(f"taken {birth}", b"", namespace=NAMESPACE)


def was_taken(birth: str) -> bool:
    """Whether another Ray has taken an object from this one."""
    return _internal_kv_get(f"taken {birth}", namespace=NAMESPACE) is not None


def expect_seconds(**options: float | None) -> None:
    """Raise UsageError if one of these is no number of seconds."""
    for name, seconds in options.items():
        if seconds is not None and not (isinstance(seconds, int | float) and seconds >= 0):
            raise UsageError(f"{name} is a number of seconds, not {seconds!r}")
