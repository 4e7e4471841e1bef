"""Unpacks the examples of 8daa4824, which stand for the programs that follow that release's manual.

A change that breaks one of them on purpose states the upgrade step in the changelog, and adds it to `UPGRADE_STEPS`.
The archive itself never changes.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from .depot_files import files_of


@dataclass(frozen=True)
class UpgradeStep:
    """The edit that a user of an example makes after reading the changelog.

    Attributes:
        changelog: the words under "Before you upgrade" that ask for the edit.
        file: the file to edit, relative to ``examples``.
        old: text that the file contains.
        new: the text that replaces each occurrence.
    """

    changelog: str
    file: str
    old: str
    new: str


UPGRADE_STEPS = [
    UpgradeStep("with `stop(delete=True)`", file, ".stop()", ".stop(delete=True)")
    for file in ("replay_buffer.py", "scheduler.py", "survive_restart.py")
]
"""The steps, oldest first."""


def unpack(archive: str, folder: Path) -> None:
    """Write the files of one of the release's archives into a folder."""
    for name, content in files_of(f"8daa4824/{archive}").items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)


def unpack_examples(folder: Path, steps: Iterable[UpgradeStep] = UPGRADE_STEPS) -> Path:
    """Write the examples to ``folder/examples``, apply the upgrade steps, and return that directory."""
    unpack("examples", folder)
    for step in steps:
        file = folder / "examples" / step.file
        text = file.read_text("utf-8")
        assert step.old in text, f"{step.file} does not contain {step.old!r}"
        file.write_text(text.replace(step.old, step.new), "utf-8")
    return folder / "examples"
