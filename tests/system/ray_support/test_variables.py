"""Work that runs in the caller has the environment variables that one of the job's workers would have."""

import json
import os
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
import ray
from ray._private.utils import update_envs

from rayrdma.framework.construction.constructor import construct
from rayrdma.framework.directory.ray_client import run_in_cluster
from rayrdma.framework.persistence.storage_config import STORAGE_PATH_VARIABLE, _path_from_environment
from rayrdma.system.ray_support.variables import SUBMITTED_JOB_VARIABLE, with_variables
from tests.framework.outside.test_jobs import job


class Service:
    def __init__(self):
        self.seen = dict(os.environ)


@pytest.fixture
def context(monkeypatch):
    """The runtime context of a driver, without a Ray."""
    context = SimpleNamespace(worker=SimpleNamespace(mode=ray.SCRIPT_MODE), runtime_env={"env_vars": {}})
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    monkeypatch.setattr(ray, "get_runtime_context", lambda: context)
    monkeypatch.setenv("VOLUME", "/mnt")
    monkeypatch.delenv(STORAGE_PATH_VARIABLE, raising=False)
    return context


@pytest.mark.parametrize(
    "text", ["${VOLUME}/a", "$VOLUME/a", "${UNSET}a", "$UNSET", "${unset}", "${}", "a$", "${A_JOB}", "${Z_JOB}", "\\1"]
)
def test_a_constructor_sees_what_ray_would_set(context, monkeypatch, text):
    of_job = context.runtime_env["env_vars"] = {"A_JOB": "a", "Z_JOB": "z", "DATA": "of the job"}
    before = dict(os.environ)
    seen = construct(Service, (), {}, {"DATA": text}).seen
    assert os.environ == before
    with monkeypatch.context() as patch:
        patch.setattr(os, "environ", before)
        update_envs(dict(sorted((of_job | {"DATA": text}).items())))
    assert seen == before


@pytest.mark.parametrize("process", ["worker", "submitted driver"])
def test_variables_that_ray_has_set_are_not_expanded_again(context, monkeypatch, process):
    context.runtime_env["env_vars"] = {"VOLUME": "${VOLUME}/a"}
    monkeypatch.setenv("VOLUME", "/mnt/a")
    if process == "worker":
        context.worker.mode = ray.WORKER_MODE
    else:
        monkeypatch.setenv(SUBMITTED_JOB_VARIABLE, json.dumps({"runtime_env": context.runtime_env}))
    assert construct(Service, (), {}).seen["VOLUME"] == "/mnt/a"


def test_overlapping_blocks_keep_their_variables_and_leave_none(context):
    context.runtime_env["env_vars"] = {"VOLUME": "${VOLUME}/a", "DATABASE": "live"}
    before = dict(os.environ)
    with ExitStack() as first, ExitStack() as second:
        first.enter_context(with_variables({"DATABASE": "own"}))
        second.enter_context(with_variables())
        assert (os.environ["VOLUME"], os.environ["DATABASE"]) == ("/mnt/a", "own")
        first.close()
        assert (os.environ["VOLUME"], os.environ["DATABASE"]) == ("/mnt/a", "live")
    assert os.environ == before


def test_a_variable_that_cannot_be_set_leaves_no_other(context):
    before = dict(os.environ)
    with pytest.raises(ValueError, match="illegal"), with_variables({"A": "a", "B=": "b", "C": "c"}):
        pass
    assert os.environ == before


def test_a_lookup_has_the_jobs_credentials(context):
    context.runtime_env["env_vars"] = {"BUCKET_KEY": "key"}
    assert run_in_cluster(os.getenv, "BUCKET_KEY") == "key"


def test_the_jobs_storage_path_applies_unless_the_driver_has_its_own(context, monkeypatch):
    context.runtime_env["env_vars"] = {STORAGE_PATH_VARIABLE: "${VOLUME}/actors"}
    assert _path_from_environment() == "/mnt/actors"
    monkeypatch.setenv(STORAGE_PATH_VARIABLE, "/own")  # earlier releases have stored the driver's actors here
    assert _path_from_environment() == run_in_cluster(_path_from_environment) == "/own"


@pytest.mark.live
@pytest.mark.slow
def test_a_constructor_and_the_methods_agree_on_a_real_ray(on_ray, tmp_path):
    source = f"""
        @rayrdma.replicated(replicas=1, runtime_env=dict(env_vars=dict(DATA="${{A_JOB}}/${{Z_JOB}}")))
        class Service:
            def __init__(self):
                self.first = self.read()

            def read(self):
                return os.environ.get("DATA"), os.environ.get("Z_JOB")

            def both(self):
                return self.first, self.read()

        service = Service.options(name="service").remote()
        seen, storage = service.both(), service.status().storage
        service.stop(delete=True)
        assert seen == (("a/", "z"),) * 2, seen
        assert storage.startswith({str(tmp_path)!r}) and "Z_JOB" not in os.environ, storage
    """
    job(tmp_path, source, env_vars={"Z_JOB": "z", "A_JOB": "a", STORAGE_PATH_VARIABLE: str(tmp_path / "actors")})
