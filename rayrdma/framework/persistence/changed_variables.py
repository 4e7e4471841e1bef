"""Refuses a replay that may have computed another state, because a module has read another value of a variable.

A job may change its variables, as to rotate a key. The log shows what a method reads itself, but not what a module
reads when it is imported. That matters only for stored calls after which the log has no digest of the state.
"""

from __future__ import annotations

import ast
import shlex
from collections.abc import Iterator

from rayrdma.framework.code.bundle import ClassCode, read_code
from rayrdma.framework.code.importer import BundleImporter, make_pool_class_loader
from rayrdma.framework.core.lifecycle.replay import read_stored_batch
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.persistence.records import Snapshot, read_last_description, read_snapshot
from rayrdma.framework.spec.actor_spec import Storage
from rayrdma.framework.spec.own_variables import recognize_variables
from rayrdma.framework.spec.settings import POOL_KIND
from rayrdma.framework.storage.journal import StoredState
from rayrdma.model.errors import EnvironmentProblem

_Function = ast.FunctionDef | ast.AsyncFunctionDef


def check_same_variables(storage: Storage, stored: StoredState, replayed: Snapshot) -> None:
    """Raise EnvironmentProblem if this process's variables may have changed the result of a replay unnoticed."""
    about = read_last_description(storage.place, stored.epoch)
    hashes = {} if about is None else about.job_variables | about.variables
    changed = hashes.keys() - recognize_variables(hashes).keys()
    if not changed or _is_verified(stored):
        return
    texts = {source.text for code in _all_code(replayed) for source in code.modules.values()}
    if names := sorted(changed.intersection(name for text in texts for name in _strings_at_import(text))):
        raise EnvironmentProblem(
            f"{storage.name!r} has stored calls that ran with another value of {', '.join(names)}, which its modules "
            "read; restore it once with the old value, or replay them with the new one by "
            f"`{shlex.join(('rayrdma', 'accept-replay', storage.name))}`"
        )


def _is_verified(stored: StoredState) -> bool:
    """Return whether digests cover all the calls that a restore replays."""
    snapshot = read_snapshot(stored.state)
    batches = (read_stored_batch(data).batch for data in (*snapshot.batches, *stored.batches))
    digests = [outcome.state for batch in batches for outcome in batch.outcomes if outcome is not None]
    return all(digests if snapshot.kind == POOL_KIND else digests[-1:])  # in a pool, one covers only its own member


def _all_code(snapshot: Snapshot) -> list[ClassCode]:
    if snapshot.kind != POOL_KIND:
        return [snapshot.code]
    pool = Pool(make_pool_class_loader(BundleImporter()))
    pool.restore(snapshot.first)
    return [read_code(each.code) for each in pool.classes.values()]


def _strings_at_import(text: str) -> Iterator[str]:
    """Yield the string literals of a module's top-level code, and of its functions that this code calls."""
    parts: list[ast.AST] = [module := ast.parse(text)]
    functions = {each.name: each.body for each in module.body if isinstance(each, _Function)}
    for part in parts:  # the loop appends to the list
        if isinstance(part, ast.Constant) and isinstance(part.value, str):
            yield part.value
        elif isinstance(part, ast.Call) and isinstance(part.func, ast.Name):
            parts += functions.pop(part.func.id, ())
        parts += [part.args] if isinstance(part, _Function) else ast.iter_child_nodes(part)
