"""Mutants: copies of a protocol with one bug injected.

A mutant is built from a shipped module's source by replacing snippets. Each snippet must occur exactly once, so that a
change to the source cannot silently turn the mutant back into the correct protocol. The mutated class is registered as
a virtual subclass of the original and uses the same Record classes, so the same checks apply to it.
"""

from __future__ import annotations

import builtins
import inspect
import re
import sys
from abc import ABCMeta
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Self

from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record

from . import helpers
from .diff import Edit, read_patches

HELPERS = {name: value for name, value in vars(helpers).items() if not name.startswith("__")}


class StaleMutant(AssertionError):
    """A snippet that a mutant replaces does not occur exactly once in the source."""


def mutate(
    module: ModuleType,
    name: str,
    edits: Iterable[Edit],
    helpers: Mapping[str, Any],
    parts: Sequence[ModuleType] = (),
) -> dict[str, Any]:
    """Execute an edited copy of a module's source, and return the copy's namespace.

    Args:
        name: the mutant's name, used in module names and error messages.
        edits: (snippet, replacement) pairs, applied to ``module`` and ``parts``.
        helpers: additional global names that the replacements may use.
        parts: modules that ``module`` imports and that are copied too. None may import one that is listed later.

    Raises:
        StaleMutant: a snippet does not occur exactly once.
    """
    texts = {part: inspect.getsource(part) for part in (*parts, module)}
    for snippet, replacement in edits:
        if (times := sum(len(re.findall(f"(?={re.escape(snippet)})", text)) for text in texts.values())) != 1:
            where = ", ".join(part.__name__ for part in texts)
            raise StaleMutant(f"{name}: the snippet must occur once, but occurs {times} times in {where}: {snippet!r}")
        texts = {part: text.replace(snippet, replacement) for part, text in texts.items()}
    names: dict[str, Any] = {}
    copies: dict[str, ModuleType] = {}  # module name -> the copy that imports should return

    def get(*what: Any) -> ModuleType:
        module = __import__(*what)
        return copies.get(module.__name__, module)

    for part, text in texts.items():
        # Dataclasses look up their class's module in sys.modules.
        made = sys.modules[f"{part.__name__}[{name}]"] = ModuleType(f"{part.__name__}[{name}]")
        names = vars(made)
        own = {"__import__": get, "__build_class__": partial(_build_class, part)}
        names |= {"__package__": part.__package__, "__builtins__": vars(builtins) | own, **helpers}
        original = text == inspect.getsource(part)
        exec(_unmodified_code(part) if original else compile(text, f"{part.__file__}[{name}]", "exec"), names)
        copies[part.__name__] = made
    return names


def _build_class(part: ModuleType, body: Any, name: str, *bases: Any, **options: Any) -> type:
    """Create a class in a copied module, and register it as a virtual subclass of the original if that is an ABC.

    A Record class is not copied. The original is returned, because the checks test for those exact classes.
    """
    original = vars(part).get(name)
    if isinstance(original, type) and issubclass(original, Record):
        return original
    made: type = builtins.__build_class__(body, name, *bases, **options)
    if isinstance(original, ABCMeta):
        original.register(made)
    return made


@cache
def _unmodified_code(module: ModuleType) -> CodeType:
    """Compile a module's unmodified source. The result is cached: many mutants share it, and compiling is slow."""
    return compile(inspect.getsource(module), f"{module.__file__}", "exec")


@dataclass(frozen=True)
class Mutant:
    """One bug injected into a protocol.

    Attributes:
        protocol: the correct protocol that is mutated.
        name: a short description of the bug, which identifies the mutant.
        shows: the names of the checks that detect the bug. A harmless mutant may violate these checks, but no others.
        edits: (snippet, replacement) pairs for the source of the protocol's module or of its ``parts``.
        parts: modules that the protocol's module imports and that are copied too. None may import one that is listed
            later.
        helpers: additional global names that the replacements may use.
        harmless: the reason why the change is harmless, or empty if it is a real bug.
        parties: the numbers of processes and memories to run with, or None to let the explorer choose.
    """

    protocol: type[Protocol]
    name: str
    shows: tuple[str, ...]
    edits: tuple[Edit, ...]
    parts: tuple[ModuleType, ...] = field(default=(), compare=False)
    helpers: Mapping[str, Any] = field(default_factory=lambda: HELPERS, compare=False)
    harmless: str = ""
    parties: tuple[int, int] | None = None

    def __str__(self) -> str:
        return f"{self.protocol.name}: {self.name}"

    @cache  # noqa: B019 - there is a fixed number of mutants
    def build(self) -> type[Protocol]:
        """Build and return the mutated protocol class, to which the original's checks apply.

        Raises:
            StaleMutant: a snippet does not occur exactly once.
        """
        module = inspect.getmodule(self.protocol)
        assert module is not None
        names = mutate(module, self.name, self.edits, self.helpers, self.parts)
        protocol: type[Protocol] = names[self.protocol.__name__]
        return protocol

    @classmethod
    def read(
        cls,
        file: Path,
        protocol: type[Protocol],
        parts: Sequence[ModuleType] = (),
        helpers: Mapping[str, Any] = HELPERS,
    ) -> list[Self]:
        """Read the mutants in a .diff file, and return them with the harmful ones first."""
        mutants = [
            cls(
                protocol,
                patch.name,
                tuple(patch.told_by.split()),
                patch.edits,
                tuple(parts),
                helpers,
                patch.notes.get("harmless", ""),
                patch.parties,
            )
            for patch in read_patches(file)
        ]
        return sorted(mutants, key=lambda mutant: bool(mutant.harmless))
