"""Serializes the arguments of a call for the log, and explains the options of Ray that rayrdma does not accept."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Any, TypeVar, cast

from rayrdma.actors.objects.code.reference_check import check_no_transient_refs
from rayrdma.replication.serde.calls import NO_ARGUMENTS, pack
from rayrdma.replication.state_machine.context import forbid_call_in_method

F = TypeVar("F", bound=Callable[..., Any])
RAY_OPTION_FIXES = {
    "lifetime": "Remove it: the actor always outlives its job",
    "max_restarts": "Remove it: restarts are automatic",
    "max_task_retries": "Remove it: retries are automatic, and each call executes once",
    "max_concurrency": "Remove it: methods run one at a time",
    "runtime_env": "Remove it",
    "num_returns": "Return a tuple instead",
    **dict.fromkeys(
        ("num_cpus", "num_gpus", "scheduling_strategy"),
        "Select nodes with resources= or labels= in @rayrdma.replicated instead",
    ),
}
"""The fix for each option of Ray that replicated actors do not have, as in docs/guides/actors.md."""


def pack_checked_arguments(args: Sequence[Any], kwargs: Mapping[str, Any], stored: bool = False) -> bytes:
    """Check the arguments of a call and return them serialized.

    Args:
        stored: whether the actor has a storage path, so that the arguments must outlive the Ray cluster.
    Raises:
        UsageError: an argument cannot be pickled or contains a reference that Ray may invalidate, such as an ObjectRef,
            or the caller is inside a replicated method.
    """
    forbid_call_in_method()
    if not (args or kwargs):
        return NO_ARGUMENTS
    data = pack(args, dict(kwargs))
    check_no_transient_refs(
        (args, kwargs), data, "an argument", stored, ", or pass the ObjectRef as a top-level argument"
    )
    return data


def reject_ray_options(label: str, **extra_fixes: str) -> Callable[[F], F]:
    """Return a decorator that makes a function raise TypeError, with the fix, if it is passed an option of Ray.

    Unlike a ``**kwargs`` parameter, the decorator keeps the signature that type checkers and the manual see.

    Args:
        label: the function's name in the error message.
        **extra_fixes: the fixes for options that this function rejects in addition to `RAY_OPTION_FIXES`.
    """
    fixes = RAY_OPTION_FIXES | extra_fixes

    def decorate(function: F) -> F:
        @wraps(function)
        def checked(*args: Any, **kwargs: Any) -> Any:
            for option in kwargs:
                if option in fixes:
                    raise TypeError(f"{label} does not accept Ray's option {option}=. {fixes[option]}.")
            return function(*args, **kwargs)

        return cast(F, checked)

    return decorate
