"""Translates the options of a Ray actor into the settings of a replicated one. docs/guides/migrating.md lists them."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable, Mapping
from difflib import get_close_matches
from typing import Any, NamedTuple

from msgspec.structs import replace
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.framework.spec.settings import Settings
from rayrdma.model.errors import UsageError

WITHOUT_EFFECT = frozenset(
    {"max_restarts", "max_task_retries", "allow_out_of_order_execution", "enable_task_events", "_labels", "_metadata"}
)
"""The actor options that may have any value. The actor always restarts, and executes each call once and in order."""
CALL_OPTIONS = frozenset(
    {"name", "max_task_retries", "retry_exceptions", "concurrency_group", "enable_task_events", "_labels"}
)
"""The options of a Ray actor's method that are accepted, apart from ``num_returns``."""
_SELECT_NODES = "Select nodes with resources= or label_selector= instead"
REFUSED_UNLESS_DEFAULT: dict[str, tuple[tuple[Any, ...], str]] = {
    "max_pending_calls": ((-1,), "Limit the calls in flight with ray.wait instead"),
    "object_store_memory": ((0,), "Remove it"),
    "enable_tensor_transport": ((False,), "Pass CPU tensors instead"),
    "fallback_strategy": ((), _SELECT_NODES),
    "placement_group": (("default",), _SELECT_NODES),
    "placement_group_bundle_index": ((-1,), _SELECT_NODES),
    "placement_group_capture_child_tasks": ((False,), "Remove it"),
}
"""The options that cannot be honoured: the values besides None that request nothing, and the remedy for others."""
ACCELERATOR_AMOUNT = 0.001
"""The amount of an ``accelerator_type`` resource that a node must have. Ray requests the same."""


class NodeAffinity(NamedTuple):
    """The node on which to create an actor. It is not stored, because a later cluster has other node ids.

    Attributes:
        is_soft: whether the actor may use other nodes too, or instead.
    """

    node_id: str
    is_soft: bool


def _amount(option: str, value: Any) -> float:
    if isinstance(value, bool) or not (isinstance(value, int | float) and 0 <= value < math.inf):
        raise UsageError(f"{option} must be a number >= 0, not {value!r:.80}.")
    return float(value)


def _mapping(option: str, value: Any) -> dict[str, Any]:
    if not isinstance(value, Mapping):
        raise UsageError(f"{option} must be a dict, not {value!r:.80}.")
    return dict(value)


def _runtime_env(option: str, value: Any) -> str:
    try:
        text = json.dumps(environment := _mapping(option, value), sort_keys=True)
    except TypeError as error:
        raise UsageError(f"{option} must hold only strings, numbers, lists and dicts: {error}.") from None
    variables = _mapping(f"{option}['env_vars']", environment.get("env_vars") or {})
    if not all(isinstance(each, str) for each in (*variables, *variables.values())):
        raise UsageError(f"the names and values in {option}['env_vars'] must be strings.")
    return text if environment else ""


def _is_detached(option: str, value: Any) -> bool:
    if value not in ("detached", "non_detached"):
        raise UsageError(f"{option} must be 'detached', 'non_detached' or None, not {value!r:.80}.")
    return bool(value == "detached")


def _flag(option: str, value: Any) -> bool:
    if not isinstance(value, bool):
        raise UsageError(f"{option} must be True or False, not {value!r:.80}.")
    return value


def _concurrency(option: str, value: Any) -> dict[str, int]:
    limits = {"": value} if option == "max_concurrency" else _mapping(option, value)
    if not all(type(limit) is int and limit > 0 for limit in limits.values()):
        raise UsageError(f"each limit in {option} must be an integer >= 1, not {value!r:.80}.")
    return limits


def _equal_labels(option: str, value: Any) -> dict[str, str]:
    for label, wanted in (labels := _mapping(option, value)).items():
        if str(wanted).startswith(("!", "in(")):
            raise UsageError(f"{option} can only require one value of {label!r}, not {wanted!r}. Name that value.")
    return labels


_RAY_SETTINGS: dict[str, tuple[str, Callable[[str, Any], Any]]] = {
    **{option: (option, _amount) for option in ("num_cpus", "num_gpus", "memory")},
    "runtime_env": ("runtime_env", _runtime_env),
    "lifetime": ("is_detached", _is_detached),
    "ends_with_job": ("ends_with_job", _flag),
}
"""For each option that `RaySettings` holds: its field, and the function that validates and converts the value."""
ACTOR_OPTIONS = frozenset(
    {
        *WITHOUT_EFFECT,
        *REFUSED_UNLESS_DEFAULT,
        *_RAY_SETTINGS,
        "max_concurrency",
        "concurrency_groups",
        "label_selector",
        "accelerator_type",
        "scheduling_strategy",
    }
)


def check_known(function: str, options: Iterable[str], known: Iterable[str]) -> None:
    """Raise TypeError, as Python does for an unexpected keyword, unless all these options are known."""
    for option in options:
        if option not in known:
            # A hint must not lead to a refusal, or to one of Ray's private options, which have no effect.
            useful = sorted(each for each in known if not each.startswith("_") and each not in REFUSED_UNLESS_DEFAULT)
            hint = "".join(f"; did you mean {each!r}?" for each in get_close_matches(option, useful, 1))
            raise TypeError(f"{function}() got an unexpected keyword argument {option!r}{hint}")


def check_call_options(options: Mapping[str, Any]) -> None:
    """Raise TypeError if one of these is not an option of a Ray actor's method."""
    check_known("options", options, {*CALL_OPTIONS, "timeout", "stale", "num_returns", "call_id", "keep_seconds"})


def apply_ray_options(settings: Settings, options: Mapping[str, Any]) -> Settings:
    """Return the settings with these `ACTOR_OPTIONS` applied. An option that is None keeps the setting.

    Raises:
        UsageError: an option is invalid, or cannot be honoured.
    """
    for option, value in options.items():
        if value is None:
            continue
        if option in _RAY_SETTINGS:
            field, convert = _RAY_SETTINGS[option]
            settings = replace(settings, ray=replace(settings.ray, **{field: convert(option, value)}))
        elif option in ("max_concurrency", "concurrency_groups"):
            limits = dict(settings.ray.concurrency) | _concurrency(option, value)
            settings = replace(settings, ray=replace(settings.ray, concurrency=(*limits.items(),)))
        elif option == "label_selector":
            settings = replace(settings, labels=settings.labels | _equal_labels(option, value))
        elif option == "accelerator_type":
            settings = replace(settings, resources=settings.resources | {f"{option}:{value}": ACCELERATOR_AMOUNT})
        elif option in REFUSED_UNLESS_DEFAULT and value not in REFUSED_UNLESS_DEFAULT[option][0]:
            raise UsageError(f"a replicated actor cannot have {option}=. {REFUSED_UNLESS_DEFAULT[option][1]}.")
    if settings.ray.is_detached and settings.ray.ends_with_job:
        raise UsageError('lifetime="detached" contradicts ends_with_job=True. Remove one of them.')
    return settings


def node_affinity(strategy: Any) -> NodeAffinity | None:
    """Return the node that a ``scheduling_strategy`` names, if any. Raise UsageError if it cannot be honoured."""
    if isinstance(strategy, NodeAffinitySchedulingStrategy):
        return NodeAffinity(strategy.node_id, strategy.soft)
    if strategy not in (None, "DEFAULT", "SPREAD"):
        name = repr(strategy) if isinstance(strategy, str) else f"a {type(strategy).__name__}"
        raise UsageError(f"a replicated actor cannot be scheduled with {name}. {_SELECT_NODES}.")
    return None
