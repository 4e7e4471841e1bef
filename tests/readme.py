"""The README's commands, for the tests that run them."""

import re
import shlex
from pathlib import Path


def readme_sweep(position=0):
    """Return the words of one of the README's sweeps. A later option replaces an earlier one."""
    text = (Path(__file__).parents[1] / "README.md").read_text("utf-8").replace("\\\n", "")
    return shlex.split(re.findall(r"(?m)(?:^\$| --) +(rayrdma sweep .*)", text)[position])
