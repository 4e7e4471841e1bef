"""The fixture `world`: the framework on the simulated world, for tests that need no real process."""

import pytest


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
