"""Finds a module's own tests."""

import re
from functools import cache
from pathlib import Path

from tests.simulation.mutants.mutant import ROOT

SEARCHED = "tests/framework", "tests/transports/blobs", "tests/released"
MAX_FILES = 12
TESTED_IN = {
    "executor": ("executor", "replica", "state_machine"),
    "event_loop": ("coroutines",),
    "code": ("api", "code"),
}
"""The directories with the tests of each package that has no directory of its own name, or tests in several."""


@cache
def _test_files():
    paths = sorted(path for directory in SEARCHED for path in (ROOT / directory).rglob("test_*.py"))
    return {path: path.read_text("utf-8") for path in paths}


def own_tests(change):
    """Return the test files that are closest to a change, the closest first.

    A file counts if it imports the module or lies in the package's own directory of tests. It is closer if it also has
    the module's name, or names the changed function.
    """
    module = Path(change.path)
    dotted = change.path.removesuffix(".py").replace("/", ".")
    package, _, name = dotted.rpartition(".")
    imports = re.compile(rf"\b{re.escape(dotted)}\b|from {re.escape(package)} import [^\n]*\b{name}\b")
    directories = TESTED_IN.get(module.parent.name, (module.parent.name,))
    scores = {}
    for path, text in _test_files().items():
        closeness = 2 * bool(imports.search(text)) + 2 * (path.parent.name in directories)
        closeness += path.parent.name == module.stem  # an unrelated package may have that name too
        if closeness:
            has_name = any(word in path.stem for word in module.stem.removesuffix("s").split("_"))
            scores[path] = closeness + 3 * has_name + (f".{change.function}" in text)
    return sorted(scores, key=scores.get, reverse=True)[:MAX_FILES]
