"""The options with which ``rayrdma resume`` takes a runtime environment."""

import os
from contextlib import nullcontext
from pathlib import Path

import pytest

from rayrdma.cli import main
from rayrdma.cli.runtime_env import read_runtime_env
from rayrdma.framework.directory import recovery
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


def test_resume_reads_the_storage_with_the_variables_of_the_file(tmp_path, monkeypatch):
    seen = {}

    def recording(step, result):
        def record(*_, **__):
            seen[step] = os.environ.get("BUCKET_KEY")
            return result

        return record

    file = tmp_path / "env.yaml"
    file.write_text("env_vars: {BUCKET_KEY: '${VAULT}/key'}")
    monkeypatch.setenv("VAULT", "vault")
    monkeypatch.setattr("rayrdma.framework.storage.paths.list_actor_paths", recording("list", ["shop"]))
    monkeypatch.setattr("rayrdma.system.ray_support.cluster.ray_session", recording("connect", nullcontext()))
    monkeypatch.setattr("rayrdma.system.ray_support.nodes.addresses", lambda: ["node"])
    monkeypatch.setattr(recovery, "restore_all", recording("restore", []))
    assert main(["resume", str(tmp_path), "--runtime-env", str(file)]) == 0
    assert seen == {"list": "vault/key", "connect": None, "restore": "vault/key"}
    assert "BUCKET_KEY" not in os.environ
