"""Writes `files/5ff93e9/dice`. Run it with that release: ``python -m tests.released.store_dice FOLDER``."""

import json
import shutil
import sys
import tempfile
from pathlib import Path

import rayrdma
from tests.released.dice import Dice

if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as storage:
        alone, pooled = (
            rayrdma.replicated(storage_path=storage, shares=pool)(Dice).options(name=name).remote()
            for name, pool in (("alone", None), ("pooled", "dice"))
        )
        rolls = {"alone": [alone.roll() for _ in range(5)], "pooled": [pooled.roll() for _ in range(5)]}
        shutil.copytree(storage, Path(sys.argv[1], "storage"))  # before the snapshots that follow an idle second
        Path(sys.argv[1], "rolls.json").write_text(json.dumps(rolls) + "\n")
        for actor in alone, pooled:
            actor.stop()
