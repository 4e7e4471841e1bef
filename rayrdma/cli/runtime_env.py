"""The options that describe a runtime environment. They are those of ``ray job submit``."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Annotated, Any

import typer

from rayrdma.model.errors import UsageError

WorkingDir = Annotated[
    str | None,
    typer.Option(help="Directory or zip URI with the files of the actors' job. Overrides that in --runtime-env."),
]
RuntimeEnvFile = Annotated[
    Path | None, typer.Option(help="YAML file with the runtime environment for the actors and their tasks.")
]
RuntimeEnvJson = Annotated[str | None, typer.Option(help="The runtime environment as a JSON string.")]


def read_runtime_env(file: Path | None, text: str | None, working_dir: str | None) -> dict[str, Any]:
    """Return the runtime environment that the options describe. Errors never quote it, because it may hold secrets."""
    import yaml  # type: ignore[import-untyped]  # imported late: no other command needs it

    if file is not None and text is not None:
        raise UsageError("--runtime-env and --runtime-env-json exclude each other; pass only one")
    try:
        environment = json.loads(text or "{}") if file is None else yaml.safe_load(file.read_bytes()) or {}
    except OSError as error:
        raise UsageError(f"cannot read {file}: {error.strerror}; pass --runtime-env a YAML file") from None
    except (ValueError, yaml.YAMLError):
        environment = None
    if not isinstance(environment, dict):
        what = "--runtime-env-json is not a JSON object" if file is None else f"{file} is not a YAML mapping"
        raise UsageError(f'{what}; write it like {{"env_vars": {{"NAME": "value"}}}}')
    variables = environment.get("env_vars") or {}
    if not isinstance(variables, dict) or not all(isinstance(each, str) for each in (*variables, *variables.values())):
        raise UsageError("env_vars must map names to strings; put quotes around each value")
    if working_dir is not None:
        environment["working_dir"] = working_dir
    folder = str(environment.get("working_dir") or ".")
    if "://" not in folder and not Path(folder).exists():
        raise UsageError(f"the working directory {folder} does not exist; pass that of the actors' job")
    return environment
