"""Run the ``>>>`` examples of a page in their own process: python -m tests.page_examples docs/guides/actors.md"""

from __future__ import annotations

import doctest
import re
import sys
from pathlib import Path
from typing import Any

import ray

import rayrdma


def run(page: Path) -> None:
    """Compare each example's output with the page. Stop an actor once no later example mentions its variable."""
    examples = re.findall(r"```pycon\n(.*?)```", page.read_text(encoding="utf-8"), re.DOTALL)
    assert examples
    names: dict[str, Any] = {"__name__": "__main__", "ray": ray, "rayrdma": rayrdma}
    for number, example in enumerate(examples):
        test = doctest.DocTestParser().get_doctest(example, names, page.name, str(page), 0)
        try:
            doctest.DebugRunner(optionflags=doctest.ELLIPSIS).run(test, clear_globs=False)
        except doctest.DocTestFailure as failure:
            sys.exit(f"{failure.example.source}has to give {failure.example.want}and gave {failure.got}")
        names = test.globs
        later = "".join(examples[number + 1 :])
        for name in [name for name, value in names.items() if hasattr(value, "stop") and name not in later]:
            names.pop(name).stop(delete=True)


if __name__ == "__main__":
    run(Path(sys.argv[1]))
