"""The options with which ``rayrdma resume`` takes a runtime environment."""

from pathlib import Path

import pytest

from rayrdma.cli.runtime_env import read_runtime_env
from rayrdma.model.errors import UsageError


def test_the_working_directory_overrides_that_of_the_file(tmp_path):
    file = tmp_path / "env.yaml"
    file.write_text("working_dir: elsewhere\nenv_vars: {URL: here}")
    assert read_runtime_env(file, None, str(tmp_path)) == {"working_dir": str(tmp_path), "env_vars": {"URL": "here"}}
    assert read_runtime_env(None, None, None) == {}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ((Path("env.yaml"), "{}", None), "pass only one"),
        ((Path("missing.yaml"), None, None), "cannot read missing.yaml"),
        ((None, "{secret", None), "not a JSON object"),
        ((None, "[]", None), "not a JSON object"),
        ((None, '{"env_vars": {"KEY": ["secret"]}}', None), "must map names to strings"),
        ((None, None, "missing"), "missing does not exist"),
    ],
)
def test_bad_options_are_refused_without_their_values(options, message):
    with pytest.raises(UsageError, match=message) as raised:
        read_runtime_env(*options)
    assert "secret" not in str(raised.value)
