"""Keeps the module and class names of earlier releases importable, for old programs and for stored pickles.

Entries are never removed: a stored actor may be opened by any later version. All names are relative to ``rayrdma``.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

MOVED_MODULES = {
    "bench": "benchmarks.bench",
    "doctor": "studies.doctor",
    "exhaustion": "studies.exploration.exhaustion",
    "exploration": "studies.exploration.exploration",
    "explorer_bench": "benchmarks.explorer",
    "impossibility": "studies.impossibility.demonstration",
    "mutation_score": "studies.mutation_score.score",
    "reference": "inputs.reference",
    "results.bounds": "studies.claims.bounds",
    "results.cells": "studies.claims.cells",
    "results.chart": "studies.claims.chart",
    "results.delays": "studies.claims.delays",
    "results.exploration": "studies.exploration.terminal",
    "results.figures": "benchmarks.figures",
    "results.findings": "studies.claims.findings",
    "results.graph_bounds": "studies.claims.graph_bounds",
    "results.impossibility": "studies.impossibility.demonstration",
    "results.live": "studies.claims.live",
    "results.mutation_score": "studies.mutation_score.score",
    "results.page": "studies.claims.page",
    "results.scalability": "studies.claims.scalability",
    "results.scale": "studies.scale.result",
    "results.table": "studies.claims.measure",
    "results.topology": "studies.topology",
    "results.tradeoff": "studies.tradeoff",
    "results.tradeoff.columns": "studies.tradeoff.columns",
    "results.tradeoff.drawing": "studies.tradeoff.drawing",
    "results.tradeoff.page": "studies.tradeoff.page",
    "results.tradeoff.points": "studies.tradeoff.points",
    "results.tradeoff.terminal": "studies.tradeoff.terminal",
    "scale": "studies.scale.run",
    "scenario": "inputs.scenario",
    "tradeoff": "studies.tradeoff.sweep",
    "verbs_bench": "benchmarks.verbs",
}
"""Maps the name that a module had in a release to its current name."""

MOVED_NAMES: dict[str, str] = {}
"""Maps ``module:name`` in a release to the current one, if the name has changed or has left its module's successor."""

_PREFIX = f"{__package__}."


def _resolve(old_module: str, name: str) -> Any:
    """Return what a name in a module of an earlier release stands for now."""
    module, _, name = MOVED_NAMES.get(f"{old_module}:{name}", f"{MOVED_MODULES[old_module]}:{name}").partition(":")
    if name == "__path__":  # an alias is not a package, even if the successor is
        raise AttributeError(name)
    return getattr(import_module(_PREFIX + module), name)


class LegacyFinder:
    """Imports a module by a name in `MOVED_MODULES`. It is both the finder on ``sys.meta_path`` and the loader.

    The result is the current module itself, or an alias that forwards attribute reads if `MOVED_NAMES` lists the module.
    """

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return a spec if the name is that of a moved module."""
        is_moved = name.startswith(_PREFIX) and name.removeprefix(_PREFIX) in MOVED_MODULES
        return ModuleSpec(name, self) if is_moved else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Return the current module or its alias. The import system then overwrites its ``__spec__``."""
        old_module = spec.name.removeprefix(_PREFIX)
        if any(name.startswith(f"{old_module}:") for name in MOVED_NAMES):
            alias = ModuleType(spec.name)
            vars(alias)["__getattr__"] = partial(_resolve, old_module)
            return alias
        module = import_module(_PREFIX + MOVED_MODULES[old_module])
        spec.loader_state = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Give the current module its own ``__spec__`` back. It has been executed already."""
        assert module.__spec__ is not None
        module.__spec__ = module.__spec__.loader_state or module.__spec__
