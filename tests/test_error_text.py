"""No control flow depends on an error's text or on a class's name, because rewording either would change behaviour."""

import ast
import re
from collections import Counter

import pytest

from tests.test_imports import modules

ERROR_TEXT = r"(?:str\(|repr\(|\{)\w*(?:error|exception|problem)\b|\.error_msg\b"
TEXT_OR_NAME = re.compile(rf"{ERROR_TEXT}|(?:type\(.*\)|__class__|_type)\.__(?:qual)?name__")
SEARCHES = {"startswith", "endswith", "find", "search", "match", "fullmatch"}
CUTS = {"partition", "rpartition", "split", "rsplit"}
"""These may cut a message into lines or words, which does not depend on its wording."""
ALLOWED = [
    *[("framework/replica/missing_environment.py", "Ray keeps only the text of an error in an import")] * 3,
    ("framework/replica/message_calls.py", "Ray reports a failed import as a RuntimeError"),
    ("framework/replica/message_calls.py", "Ray keeps only the text of a task's traceback"),
    ("framework/outside/answers.py", "an error is rebuilt only if masking has changed its text"),
    ("framework/outside/error_secrets.py", "only its class's name shows that a user's object is a client"),
    ("system/ray_support/cluster.py", "older versions of Ray have no class for an authentication error"),
    ("system/ray_support/cluster.py", "Ray reports a node that did not start in time as a plain Exception"),
    ("system/ray_support/cluster.py", "Ray reports a version mismatch as a plain RuntimeError"),
    ("actors/devices.py", "the cause is cut from a message for display, and nothing tests it"),
    ("clusters/files.py", "a hint about networkx's own API is cut from its message"),
    ("model/shared_state.py", "bytecode has only the names of the containers' classes"),
    ("model/write_traps.py", "NumPy reports a write to a read-only array as a plain ValueError"),
    ("framework/core/carry_over/migration.py", "asyncio reports a missing event loop as a plain RuntimeError"),
    ("framework/core/serde/calls.py", "a stored result has only the name of an exception that cannot be pickled"),
    ("framework/core/serde/plain_errors.py", "each HTTP client has its own class URL, and none is imported here"),
    ("framework/core/serde/script_classes.py", "a restore shows the cause of any error, with a remedy of its own"),
    (
        "framework/core/state_machine/actor_machine.py",
        "a class that is pickled by value has no identity across processes",
    ),
    ("transports/local_socket.py", "the text only keeps a warning from being logged twice"),
]
"""The module and the reason for each such test."""


def text_tests(tree):
    for node in ast.walk(tree):
        method = getattr(node.func, "attr", "") if isinstance(node, ast.Call) else ""
        is_search = method in SEARCHES or (method in CUTS and node.args and ast.unparse(node.args[0]) != repr("\n"))
        if (is_search or isinstance(node, ast.Compare)) and TEXT_OR_NAME.search(code := ast.unparse(node)):
            yield code


@pytest.mark.slow
def test_the_source_tests_types_and_fields():
    found = {path: codes for path, tree in modules().items() if (codes := list(text_tests(tree)))}
    assert {path: len(codes) for path, codes in found.items()} == Counter(path for path, _ in ALLOWED), found


@pytest.mark.parametrize(
    "code",
    [
        "'gone' in str(error)",
        "'x' in f'{error}'",
        "str(error).startswith('no')",
        "type(value).__name__ == 'Moved'",
        "error.error_msg.rpartition('; ')",
        "str(error).partition(';')",
    ],
)
def test_a_test_of_text_is_found(code):
    assert list(text_tests(ast.parse(code)))
