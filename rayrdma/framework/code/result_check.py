"""Refuses an upgrade that removes the class of a result which the new version would still have to load.

What a pending call returns is unknown, so every class counts that its function or arguments lead to by name.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pkgutil import resolve_name

from rayrdma.framework.code.bundle import ClassCode, definitions_in, read_code, words_in
from rayrdma.framework.code.shipped_modules import finder_of
from rayrdma.framework.core.coroutines.named_calls import fingerprints
from rayrdma.framework.core.serde.calls import MISSING_CODE_ERRORS, Raised, may_import, with_names
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.model.errors import UsageError
from rayrdma.transports.blobs.pickles import without_buffers


def check_results(machine: ActorMachine, use_new: Callable[[], object], use_old: Callable[[], object]) -> None:
    """Raise UsageError if the new version, whose modules must be in use, cannot load the result of an earlier call."""
    present = machine.encoded_code()
    pickles: dict[tuple[bytes, str], set[bytes]] = {}
    for name, target, callee, arguments in machine.outbox.awaited_from_ray():
        code = machine.outbox.earlier_code.find(name) or present
        pickles.setdefault((code, target), set()).update((callee, *filter(may_import, arguments)))
    for (code, target), group in pickles.items():
        if lost := _lost_class(read_code(code), group):
            raise UsageError(
                f"nothing was upgraded: a pending call of {target} may return a {lost}, which the new version lacks; "
                "keep that name as an alias until the call has finished"
            )
    if any(_lost_definitions(read_code(present))):  # otherwise save the search of the whole state
        _check_kept_results(machine, use_new, use_old)
    _check_unnamed_members(machine, use_new, use_old)


def _check_unnamed_members(machine: ActorMachine, use_new: Callable[[], object], use_old: Callable[[], object]) -> None:
    """Raise UsageError if a result that has only numbers and positions, as in 0.5.0, would get another meaning."""
    scheduler = getattr(machine, "scheduler", None)
    calls = {} if scheduler is None else scheduler.table.named.calls
    # An unedited class may change too, as with a constant that it uses.
    results = {key: call.result for key, call in calls.items() if may_import(call.result)}
    if not results:
        return
    use_old()
    try:
        before = {key: _meaning(named) for key, each in results.items() if (named := with_names(each)) is not each}
    finally:
        use_new()
    for key in (key for key, meaning in before.items() if _meaning(with_names(results[key])) != meaning):
        raise UsageError(
            f"nothing was upgraded, because an earlier rayrdma has stored the result of the call {key!r} without the "
            "names of its members and fields; add new ones only at the end, or drop that result with forget_calls"
        )


def _meaning(answer: bytes) -> int | None:
    """Return a hash of a result in which members and fields count by their names; None if it does not load."""
    with suppress(Exception):
        value = load(answer)
        return next(fingerprints([load(value.error) if isinstance(value, Raised) else value], {}))
    return None


def _check_kept_results(machine: ActorMachine, use_new: Callable[[], object], use_old: Callable[[], object]) -> None:
    for reference in machine.all_references():
        if not (error := _load_error(reference.answer)):
            continue
        use_old()
        was_loadable = not _load_error(reference.answer)
        use_new()
        if was_loadable:
            raise UsageError(
                f"nothing was upgraded: the actor holds a result of {reference.target} that the new version cannot "
                f"load ({error}); keep that name as an alias until the actor has dropped the reference"
            )


def _load_error(answer: bytes) -> Exception | None:
    try:
        if may_import(answer):
            load(answer)
    except Exception as error:
        return error
    return None


def _lost_definitions(code: ClassCode) -> Iterator[tuple[str, str, ast.stmt]]:
    """Yield the module, the name and the statement of each definition in a bundle that cannot be imported any more."""
    for module, source in code.modules.items():
        finder = finder_of(module)
        # Compare the texts first, because an import may be slow.
        new_text = "" if finder is None else finder.shipped_sources[module][0]
        if new_text == source.text:
            continue
        kept = dict(definitions_in(new_text))
        for name, statement in definitions_in(source.text):
            if name not in kept and not _is_importable(module, name):
                yield module, name, statement


def _is_importable(module: str, name: str) -> bool:
    try:
        resolve_name(f"{module}:{name}")
    except MISSING_CODE_ERRORS:
        return False
    return True


def _lost_class(code: ClassCode, pickles: Iterable[bytes]) -> str:
    """Return a class that some calls may use and that the new version lacks, or an empty string."""
    lost = [(module, name) for module, name, each in _lost_definitions(code) if isinstance(each, ast.ClassDef)]
    if not lost:
        return ""
    uses: dict[str, list[str]] = {}
    for source in code.modules.values():
        for name, statement in definitions_in(source.text):
            uses.setdefault(name, []).extend(_names_used(name, statement))
    reached = [word for each in pickles for word in words_in(without_buffers(each)) if word in uses]
    for name in reached:  # the loop appends to the list
        reached += uses.pop(name, ())
    return next((f"{module}.{name}" for module, name in lost if name in reached), "")


def _names_used(name: str, statement: ast.stmt) -> Iterator[str]:
    for node in ast.walk(statement):
        if isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Attribute):
            yield node.attr
        # The names of one import statement have nothing to do with each other.
        elif isinstance(node, ast.alias) and (node.asname == name or not isinstance(statement, ast.ImportFrom)):
            yield node.name
