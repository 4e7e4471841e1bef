"""Validates the options of `replicated` and of `ReplicatedClass.options`."""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable, Mapping
from typing import Any

from rayrdma.framework.directory.create import check_pool_name
from rayrdma.framework.persistence.pool_replay import DEFAULT_SETTINGS
from rayrdma.framework.spec.ray_options import ACTOR_OPTIONS, check_known
from rayrdma.framework.spec.settings import Settings
from rayrdma.model.errors import UsageError

STANDALONE_OPTIONS = "replicas", "memories", "machines", "resources", "labels"
"""The options that configure an actor's own processes. A pooled actor has none, so they conflict with ``pool=``."""
STANDALONE_RAY_OPTIONS = "num_cpus", "num_gpus", "memory", "runtime_env", "ends_with_job"
"""The options of Ray that conflict with ``pool=`` for the same reason, unless they are 0 or empty."""


def check_ray_keywords(function: Callable[..., Any], options: Mapping[str, Any], *others: str) -> None:
    """Raise TypeError unless a function's extra keyword arguments are options of a Ray actor, or among ``others``."""
    if options:
        own = [each.name for each in inspect.signature(function).parameters.values() if each.default is not each.empty]
        # The closest match would mislead: Ray's ``memory`` has nothing to do with ``memories``.
        if misplaced := [option for option in options if option in STANDALONE_OPTIONS and option not in own]:
            raise TypeError(f"{function.__name__}() does not take {misplaced[0]}=; pass it to @rayrdma.replicated")
        check_known(function.__name__, options, {*ACTOR_OPTIONS, *own, *others})


def validated_ttl(ttl: float | None) -> float:
    """Return ``ttl`` in seconds, or 0 for None. Raise UsageError if it is not a positive number."""
    return _positive_seconds("ttl", ttl, "Omit it if the actor must not expire.")


def validated_call_deadline(call_deadline: float | None) -> float:
    """Return ``call_deadline`` in seconds, or 0 for None. Raise UsageError if it is not a positive number."""
    return _positive_seconds("call_deadline", call_deadline, "For calls without a time limit, omit it and pool=.")


def _positive_seconds(option: str, value: float | None, advice: str) -> float:
    if value is not None and (isinstance(value, bool) or not (isinstance(value, int | float) and 0 < value < math.inf)):
        raise UsageError(f"{option} must be a positive number of seconds, not {value!r}. {advice}")
    return float(value or 0)


def validated_verify(verify: bool) -> bool:
    """Return ``verify``. Raise UsageError if it is not a bool."""
    if not isinstance(verify, bool):
        raise UsageError(f"verify must be True or False, not {verify!r:.80}.")
    return verify


def check_pool(pool: str | None, settings: Settings) -> None:
    """Raise UsageError if the pool name is invalid, or if the settings require a stand-alone actor."""
    check_pool_name(pool)
    for option in STANDALONE_OPTIONS:
        if pool is not None and getattr(settings, option) != getattr(DEFAULT_SETTINGS, option):
            raise pool_conflict_error(option)
    for option in STANDALONE_RAY_OPTIONS:
        if pool is not None and getattr(settings.ray, option):
            raise pool_conflict_error(option)


def pool_conflict_error(option: str) -> UsageError:
    """Return the error for an actor that is given both a pool and an option for its own processes."""
    return UsageError(f"{option}= applies only to a stand-alone actor and cannot be used with pool=. Remove {option}=.")
