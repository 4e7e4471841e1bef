"""An actor's creation, identity and end, as other processes, jobs and Ray Serve see them."""

import os
import subprocess
import sys

import pytest
import ray

import rayrdma
from rayrdma.system.ray_support.nodes import actor_names
from tests.leftovers import wait_for

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.usefixtures("on_ray")]


def run_job(source, *args):
    command = [sys.executable, "-c", source, ray.get_runtime_context().gcs_address, *map(str, args)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done


def test_ten_processes_that_race_run_the_constructor_once(tmp_path):
    @rayrdma.replicated(name="results", get_if_exists=True)
    class Results(set):
        def __init__(self, pids=(), log=None):
            super().__init__(pids)
            if log is not None:
                (log / str(os.getpid())).touch()

    @ray.remote(num_cpus=0)
    class Racer:
        def race(self):
            Results.remote(log=tmp_path).add(os.getpid())

    racers = [Racer.remote() for _ in range(10)]
    ray.get([each.__ray_ready__.remote() for each in racers])
    ray.get([each.race.remote() for each in racers])
    results = Results.remote(log=tmp_path)
    count = results.__len__()
    results.stop(delete=True)
    assert (count, len([*tmp_path.iterdir()])) == (10, 1)


@pytest.mark.parametrize("pool", [None, "club"])
def test_the_runtime_context_has_one_id_and_name(tmp_path, monkeypatch, pool):
    # On a slow host, the kill below would take so long that the handle probes its actor anyway.
    monkeypatch.setattr("rayrdma.framework.caller.call_router.PROBE_AFTER_IDLE_S", 3600)

    def identity():
        context = ray.get_runtime_context()
        return context.get_actor_id(), context.get_actor_name()

    @rayrdma.replicated(name="member", namespace="club", storage_path=tmp_path, pool=pool)
    class Member:
        def __init__(self):
            self.seen = [identity()]

        def look(self):
            self.seen.append(identity())
            return self.seen

    member = Member.remote()
    member.look()
    ray.kill(member, no_restart=False)
    member.look()
    if pool is None:
        ray.kill(member)  # the next call restores it
    seen = member.look()
    member.stop(delete=True)
    assert seen == [(member._actor_id.hex(), "member")] * 4


# After two deaths, the pool may move the member out before it is removed. Its own leader then tries once more.
@pytest.mark.parametrize(("pool", "attempts"), [(None, [1]), ("fragile", [2, 3])])
def test_an_actor_ends_although_its_finalizer_kills_its_process(tmp_path, pool, attempts):
    @rayrdma.replicated(pool=pool)
    class Fragile:
        def __ray_shutdown__(self):
            (tmp_path / str(os.getpid())).touch()
            os._exit(1)

    fragile = Fragile.remote()
    fragile.stop(delete=True)
    with pytest.raises(ray.exceptions.ActorDiedError):
        fragile.__ray_ready__()
    assert len([*tmp_path.iterdir()]) in attempts


JOB = """
import sys, ray, rayrdma
ray.init(sys.argv[1], namespace="job")
Kept, Stopped, Tied = (rayrdma.replicated(replicas=1)(type(name, (list,), {})) for name in ("Kept", "Stopped", "Tied"))
Kept.remote()
Stopped.remote().stop(delete=True)
Tied.options(ends_with_job=True).remote()
Tied.options(ends_with_job=True, name="Tied", storage_path=sys.argv[2], flush_seconds=60).remote().append(7)
"""


def test_an_actor_ends_with_its_job_on_request_and_otherwise_gets_a_warning(tmp_path):
    (warning,) = (line for line in run_job(JOB, tmp_path).stderr.splitlines() if "ends_with_job" in line)
    wait_for(lambda: not any("Tied" in name for name in actor_names()), "the end of the job's actors")
    (kept,) = (name for name in actor_names() if name.startswith("Kept"))
    rayrdma.get_actor(kept).stop(delete=True)
    stored = rayrdma.get_actor("Tied", "job", tmp_path)
    last = stored.pop()
    stored.stop(delete=True)
    assert last == 7
    assert f"1 unnamed replicated actor(s) running, with their processes and resources: {kept};" in warning


SERVE = """
import sys, ray, rayrdma
from ray import serve
ray.init(sys.argv[1])

@rayrdma.replicated
class Visits:
    count = 0
    def add(self):
        self.count += 1
        return self.count

shared = serve.config.DeploymentActorConfig(name="visits", actor_class=Visits)

@serve.deployment(deployment_actors=[shared], ray_actor_options={"num_cpus": 0})
class Page:
    async def __call__(self):
        return await serve.get_deployment_actor("visits").add.remote()

serve.start(proxy_location="Disabled")
page = serve.run(Page.bind(), route_prefix=None)
print([page.remote().result() for _ in range(3)])
serve.shutdown()
"""


def test_serve_takes_a_replicated_class_as_a_deployment_actor():
    assert "[1, 2, 3]" in run_job(SERVE).stdout
