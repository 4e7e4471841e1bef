"""The fixture `world`: the framework on the simulated world, for tests that need no real process."""

import pickle

import pytest

from tests.leftovers import wait_until_gone


@pytest.fixture
def world(request):
    """Run the test as a driver in a simulation with a fixed seed.

    The test module's own `time`, `threading`, `os` and `ray` are simulated too, so `os.kill` kills a simulated
    process. The marker `world` takes `nodes` and `seed`, and `modules` to simulate in further helper modules.
    """
    from rayrdma.testing.world.world import World

    marker = request.node.get_closest_marker("world")
    options = {} if marker is None else marker.kwargs
    modules = [request.module, *options.get("modules", ())]
    with World(options.get("seed", 0), options.get("nodes", 1), modules) as world:
        yield world
        assert not world.kernel.crashes


@pytest.fixture
def clean_world(world):
    """The fixture `world` with the rule of `on_ray`: the test leaves no actor and no file in shared memory behind."""
    yield world
    wait_until_gone(world.ray.actor_processes)
    wait_until_gone(world.host.list_shared_memory)


def in_client(world, function, *args, namespace=None, node=None):
    """Call a function in a new driver, by default on node 0. It receives pickled copies of the arguments.

    Returns:
        a future for the result, whose attribute `process` is the driver.
    """
    from rayrdma.testing.world.threads import Future

    future, pickled = Future(world.kernel), pickle.dumps(args)

    def main():
        try:
            future.set_result(function(*pickle.loads(pickled)))
        except (Exception, pytest.fail.Exception) as error:
            future.set_exception(error)
        world.kernel.kill(future.process)

    future.process = world.start_client(node or world.kernel.nodes[0], "client", main)
    if namespace is not None:
        world.ray.connect(future.process, namespace)
    return future


def restart_cluster(world):
    """End every process except the test's, lose what is not stored, and start the next Ray."""
    world.lose_power()
    world.kernel.sleep(10)
    world.start_cluster()
