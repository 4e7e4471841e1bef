"""Real programs, workers and replays import a module that gets its actors at import."""

import subprocess
import sys
import textwrap

import pytest

from tests.framework.code.test_actors_at_import import write_module
from tests.framework.directory.test_ray_client import client_server

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.timeout(900)]

JOB_TIMEOUT_S = 400
WEB_WORKERS = 10
CONNECT = 'ray.init(namespace="web", log_to_driver=False)'
LAZY_IMPORT = """
@ray.remote(num_cpus=0)
def import_helper():
    import helper

    return rayrdma.get_actor("created-by-a-task").get()
"""
WORKFLOW = """
@rayrdma.replicated
class Importer:
    async def run(self):
        return await import_helper.remote()
"""


def run_jobs(folder, *sources):
    """Run programs at the same time, and return the last line of each."""
    commands = ([sys.executable, "-B", "-c", textwrap.dedent(source)] for source in sources)
    options = {"cwd": folder, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    jobs = [subprocess.Popen(command, **options) for command in commands]
    lines = []
    try:
        for job in jobs:
            output, errors = job.communicate(timeout=JOB_TIMEOUT_S)
            assert job.returncode == 0, errors
            lines.append(output.strip().rpartition("\n")[2])
    finally:
        for job in jobs:
            job.kill()
            job.communicate()
    return lines


def test_ten_web_workers_import_the_module_at_once(on_ray, tmp_path):
    storage = str(tmp_path / "storage")
    setup = f"{CONNECT}\nrayrdma.init({storage!r})\naudit = rayrdma.Dict('audit')"
    write_module(tmp_path, setup=setup)
    totals = run_jobs(tmp_path, *["import webapp; print(webapp.hits.add())"] * WEB_WORKERS)
    assert sorted(map(int, totals)) == [*range(1, WEB_WORKERS + 1)]

    write_module(tmp_path, setup=setup, size=100)
    upgrade = """
        import os, ray
        from webapp import Hits, hits
        assert hits.ask_workers() == [10, 10]
        hits.upgrade(Hits)
        os.kill(hits.status().leader.pid, 9)
        assert hits.add() == 110
        hits.report()
        ray.kill(hits)
    """
    run_jobs(tmp_path, upgrade)
    restore = f"""
        import ray, rayrdma
        {CONNECT}
        hits = rayrdma.get_actor("hits", storage_path={storage!r})
        assert hits.add() == 210
        assert hits.ask_workers() == [210, 210]
        audit = rayrdma.get_actor("audit", storage_path={storage!r})
        hits.stop(delete=True)
        audit.stop(delete=True)
    """
    run_jobs(tmp_path, restore)


def test_a_task_creates_the_actor_of_a_module_that_only_it_imports(on_ray, tmp_path):
    (tmp_path / "helper.py").write_text('import rayrdma\ncounter = rayrdma.Counter("created-by-a-task")\n')
    (tmp_path / "importer.py").write_text(f"import ray, rayrdma\n{LAZY_IMPORT}{WORKFLOW}")
    program = """
        import rayrdma
        from importer import Importer
        importer = Importer.remote()
        print(importer.run())
        importer.stop(delete=True)
        rayrdma.get_actor("created-by-a-task").stop(delete=True)
    """
    assert run_jobs(tmp_path, program) == ["0"]


def test_a_ray_client_imports_the_module(on_ray, tmp_path):
    program = """
        import ray, rayrdma
        from webapp import hits
        assert hits.add() == 1
        assert hits.ask_workers() == [1, 1]
        ray.get(ray.remote(num_cpus=0)(lambda: rayrdma.stop_actor(hits)).remote())
        hits.status()  # a read restores the actor; a write so soon after the last one would have an unknown outcome
        assert hits.add() == 2
        hits.stop(delete=True)
    """
    with client_server() as address:
        connect = f"ray.init({address!r}, namespace='web', log_to_driver=False)"
        write_module(tmp_path, setup=f"{connect}\nrayrdma.init({str(tmp_path / 'storage')!r})")
        run_jobs(tmp_path, program)
