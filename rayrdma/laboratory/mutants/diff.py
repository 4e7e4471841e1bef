"""The parser for the .diff files that define mutants. Each mutant is a patch to the source of a shipped module:

    @@ A4 agreement @@ a minority decides
    -        while len(answers) < self.majority:
    +        while len(answers) < self.majority - 1:

The header lists the checks that detect the bug between the @@ markers, followed by the mutant's name. Hunks are in
unified diff format without line numbers, so their old lines must occur exactly once in the source. A line with only @@
starts the next hunk. These notes may precede the first hunk:

    parties: 3 3            the numbers of processes and memories needed to expose the bug
    harmless: the reason    for a change that only looks like a bug

Hunks and parties under "@@ from here on @@" are added to every following mutant, up to the next such line.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path

Edit = tuple[str, str]
"""A (snippet, replacement) pair of source text."""
HEAD = re.compile("@@ (?:(.+) )?@@(?: (.+))?")
NOTE = re.compile("(parties|harmless): (.+)")
FROM_HERE_ON = "from here on"


@dataclass
class Patch:
    """One mutant as parsed from a .diff file. ``told_by`` lists the checks that detect it, separated by spaces."""

    told_by: str
    name: str
    notes: dict[str, str] = field(default_factory=dict)
    hunks: list[list[str]] = field(default_factory=list)

    @property
    def parties(self) -> tuple[int, int] | None:
        """The (processes, memories) counts that the mutant requires, or None if any counts will do."""
        if "parties" not in self.notes:
            return None
        processes, memories = map(int, self.notes["parties"].split())
        return processes, memories

    @property
    def edits(self) -> tuple[Edit, ...]:
        """The hunks as (old text, new text) pairs. Each text starts with a newline, so that it matches whole lines."""
        return tuple((_side(hunk, " -"), _side(hunk, " +")) for hunk in self.hunks if hunk)


def _side(hunk: list[str], marks: str) -> str:
    return "\n" + "".join(f"{line[1:]}\n" for line in hunk if line[0] in marks)


def read_patches(path: Path) -> list[Patch]:
    """Parse the mutants in a .diff file.

    Raises:
        ValueError: a line is not valid in this format.
    """
    patches: list[Patch] = []
    patch = common = Patch("", "")
    for line in path.read_text("utf-8").splitlines():
        if head := HEAD.fullmatch(line):
            told_by, name = (part or "" for part in head.groups())
            if told_by == FROM_HERE_ON:
                patch = common = Patch(told_by, name, hunks=[[]])
            else:
                patch = Patch(told_by, name, common.notes.copy(), [*common.hunks, []])
                patches.append(patch)
        elif line == "@@":
            patch.hunks.append([])
        elif line.startswith((" ", "-", "+")):
            patch.hunks[-1].append(line)
        elif note := NOTE.fullmatch(line):
            key, patch.notes[key] = note.groups()
        elif line and "harmless" in patch.notes:
            patch.notes["harmless"] += f" {line}"
        elif line:
            raise ValueError(f"{path.name}: {line!r} is not a valid diff line")
    return patches
