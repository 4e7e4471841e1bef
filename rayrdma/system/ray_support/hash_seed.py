"""Chooses the PYTHONHASHSEED of a replicated actor, and gives it to the actor's Ray processes.

Replicas with different seeds disagree on ``hash(key)`` and on the order of a set of strings. A process's seed is fixed
when it starts, so it is passed in the Ray actor's ``runtime_env``. Ray merges that with the job's, keeps it for
restarts, and passes it on to the Ray actors that the process creates.

All new actors of a cluster get the same seed. Processes that race to create one actor therefore agree on it.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Mapping
from typing import Any

import ray
from ray.experimental.internal_kv import _internal_kv_get, _internal_kv_put

from rayrdma.system.ray_support.head import get
from rayrdma.system.ray_support.nodes import NAMESPACE

VARIABLE = "PYTHONHASHSEED"
WORKER_SEED_KEY, RANDOM_SEED_KEY = "hash seed of workers", "hash seed of actors"
"""The keys in Ray's key-value store of the seed that the cluster was started with, and of the one to use without it."""


def default_hash_seed(env_vars: Mapping[str, str] | None = None) -> str:
    """Return the seed for a new actor: that in its own variables, of the job, cluster or process, or a random one."""
    if seed := _fixed((env_vars or {}).get(VARIABLE)) or _inherited_seed() or _fixed(os.environ.get(VARIABLE)):
        return seed
    _internal_kv_put(RANDOM_SEED_KEY, str(int(secrets.token_hex(4), 16)).encode(), False, namespace=NAMESPACE)
    return str(_internal_kv_get(RANDOM_SEED_KEY, namespace=NAMESPACE).decode())


def hash_seed_options(seed: str) -> dict[str, Any]:
    """Return the Ray options with which a Ray actor that this process creates gets ``seed``, unless that is empty."""
    # Omit a runtime_env that would change nothing, because Ray starts a process more slowly with one.
    return {"runtime_env": {"env_vars": {VARIABLE: seed}}} if seed and seed != _inherited_seed() else {}


def _inherited_seed() -> str:
    """Return the seed that a Ray actor which this process creates has by default; empty if it has a random one."""
    variables = ray.get_runtime_context().runtime_env.get("env_vars") or {}
    if VARIABLE in variables:
        return _fixed(variables[VARIABLE])
    if (seed := _internal_kv_get(WORKER_SEED_KEY, namespace=NAMESPACE)) is None:
        _internal_kv_put(WORKER_SEED_KEY, seed := (read_worker_seed() or "random").encode(), namespace=NAMESPACE)
    return _fixed(seed.decode())


def read_worker_seed() -> str | None:
    """Return the variable's value in a Ray worker. A driver's own environment may differ from the cluster's."""
    # Ray pickles a lambda by value, so the worker does not spend time on importing this package.
    return get(ray.remote(num_cpus=0)(lambda: os.environ.get(VARIABLE)).remote())  # type: ignore[no-any-return]


def _fixed(value: str | None) -> str:
    """Return the variable's value if it fixes a seed, or an empty string if it is unset or ``random``."""
    return value if value and value.isdecimal() else ""
