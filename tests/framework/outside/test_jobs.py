"""Rule D2 on a real Ray, where jobs with different runtime environments create, upgrade and restore an actor."""

import json
import shutil
import subprocess
import sys
import textwrap

import pytest

from rayrdma.model.errors import EnvironmentProblem
from tests.framework.outside.releases import write_release

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.timeout(900)]  # each starts dozens of interpreters

PROLOGUE = """
import os, shutil, time, ray, rayrdma
ray.init(namespace="sales", runtime_env={environment!r}, log_to_driver=False, logging_level="error")

def until(function):
    while not (value := function()):
        time.sleep(0.2)
    return value

def failing():
    return " ".join(each.cause for each in orders.status().failures)
"""


def run(folder, *arguments, code=0):
    command = [sys.executable, *map(str, arguments)]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=400, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def job(folder, source, **environment):
    # The shared Ray forks its workers, which then ignore a working directory, unless they need another hash seed.
    environment["env_vars"] = environment.get("env_vars", {}) | {"PYTHONHASHSEED": "7"}
    return run(folder, "-c", PROLOGUE.format(environment=environment) + textwrap.dedent(source))


@pytest.mark.versions
def test_a_fix_reaches_the_tasks(on_ray, tmp_path):
    first = write_release(tmp_path / "first", 1)
    (first / "hooks.py").write_text("import os\ndef set_up(): os.environ['HOOKED'] = 'yes'")
    deploy = f"""
        from bazaar.orders import Orders
        orders = Orders.options(name="orders").remote()
        orders.start_charge("old", {str(tmp_path / "gate")!r})
    """
    job(first, deploy, working_dir=".", worker_process_setup_hook="hooks.set_up")
    fix = f"""
        from bazaar.orders import Orders
        orders = rayrdma.get_actor("orders")
        orders.upgrade(Orders)
        shutil.rmtree("bazaar")  # as on another node, only the first job's files remain
        os.kill(orders.status().leader.pid, 9)
        open({str(tmp_path / "gate")!r}, "w").close()
        orders.start_charge("new", "/")
        orders.send()
        assert [until(lambda: orders.result(key)) for key in ("old", "new")] == [10, 20]
        assert until(orders.received) == [20]
        assert orders.block("nested") == orders.hire("clerk") == 20
        assert orders.block("setting", "HOOKED") == ("yes", 20)
        assert orders.block("setting", "OWN") == ("default", 20)
        assert orders.block("setting", "OWN", runtime_env=dict(env_vars=dict(OWN="given"))) == ("given", 20)
        assert orders.block("can_import", "hooks") and not orders.block("can_import", "bazaar.tariff_1")
        assert orders.block("found_branch") == (2, 20)
        orders.stop(delete=True)
    """
    job(write_release(tmp_path / "second", 2), fix, working_dir=".")


def test_a_restore_by_an_unrelated_job_loses_no_call(on_ray, tmp_path):
    storage = tmp_path / "storage"
    deploy = f"""
        from bazaar.orders import Orders
        orders = Orders.options(name="orders", storage_path={str(storage)!r}).remote()
        orders.start("data", "read", {str(tmp_path / "gate")!r})
        orders.start_charge("code", {str(tmp_path / "gate")!r})
        ray.kill(orders)
    """
    job(write_release(tmp_path / "first", 1, "pens"), deploy, working_dir=".", env_vars={"DATABASE": "top secret"})
    assert not any(b"top secret" in file.read_bytes() for file in storage.rglob("*") if file.is_file())
    shutil.rmtree(tmp_path / "first")
    (tmp_path / "gate").touch()

    resume = "-m", "rayrdma", "resume", storage
    assert "needs the env_vars DATABASE" in run(tmp_path, *resume, code=EnvironmentProblem.exit_code)
    resume += "--runtime-env-json", json.dumps({"env_vars": {"DATABASE": "new"}})
    assert "needs the file bazaar/catalog.txt" in run(tmp_path, *resume, code=EnvironmentProblem.exit_code)
    assert "DATABASE" not in run(tmp_path, *resume, "--working-dir", write_release(tmp_path / "other", 9, "inks"))
    complete = """
        orders = rayrdma.get_actor("orders")
        assert [until(lambda: orders.result(key)) for key in ("data", "code")] == [["inks"] * 3, 10]
        assert orders.hire("clerk") == orders.block("ask", "clerk") == 10
        assert ray.util.list_named_actors().count("clerk") == 1
        orders.start("variable", "setting", "DATABASE")
        assert until(lambda: orders.result("variable")) == ("new", 10)
        assert not failing()
        orders.stop(delete=True)
    """
    job(tmp_path, complete)
