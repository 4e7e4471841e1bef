"""A step that waits for a worker starts only while it has no answer (rule S4)."""

import ray

import rayrdma
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.replica.step_workers import StepWorkers
from tests.framework.outside.callees import Plain, create


@rayrdma.step
def touch(path):
    path.touch()


def test_a_step_whose_answer_arrives_while_its_worker_starts_does_not_run(simulated_cluster, tmp_path):
    actor = create(Plain)
    add = StepWorkers.add

    def answer_as_an_earlier_leader(workers, key, call):
        add(workers, key, call)
        settler = workers._settler
        earlier = type(settler)(settler._supervisor, settler._calls, settler._code)
        earlier.add(key, dump("earlier", "the answer"))

    simulated_cluster._world.linker.patch(StepWorkers, "add", answer_as_an_earlier_leader)
    actor.keep(lambda self, path: touch.remote(path), tmp_path / "ran")
    simulated_cluster.advance(5)
    assert ray.get(actor.get()) == "earlier"
    assert not (tmp_path / "ran").exists()
