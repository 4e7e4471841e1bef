"""One namespace for a protocol whose parts are spread over several modules, with or without a mutant's edits."""

import sys
from collections.abc import Iterable, Sequence
from types import ModuleType, SimpleNamespace

from rayrdma.laboratory.mutants.diff import Edit
from rayrdma.laboratory.mutants.mutant import mutate


def merged(modules: Sequence[ModuleType]) -> SimpleNamespace:
    """Return the globals of all the modules."""
    return SimpleNamespace(**{name: value for module in modules for name, value in vars(module).items()})


def merged_mutant(modules: Sequence[ModuleType], name: str, edits: Iterable[Edit]) -> SimpleNamespace:
    """Return the globals of edited copies of the modules. No module may import a later one."""
    mutate(modules[-1], name, edits, {}, modules[:-1])
    return merged([sys.modules[f"{module.__name__}[{name}]"] for module in modules])
