"""A firewall between some callers and all actors, so that those callers use tunnels."""

from rayrdma.framework.caller.sessions import placement_dialers
from rayrdma.model.errors import EnvironmentProblem
from tests.simulation import patching


def install_firewall(world, is_outside):
    """Close the actors' sockets and ports to each process for which ``is_outside(process)`` is true."""
    local_session_pool = patching.current("endpoints.local_session_pool")
    probe_address = patching.current("port_check.probe_address")

    def unless_outside(*args):
        if is_outside(world.kernel.process):
            raise EnvironmentProblem("the actor is on another node")
        return local_session_pool(*args)

    def probe(*args):
        return ConnectionRefusedError() if is_outside(world.kernel.process) else probe_address(*args)

    patching.replace(world, "endpoints.local_session_pool", unless_outside)
    # The check of the ports between an actor's own nodes stays as it is.
    world.linker.patch(placement_dialers, "probe_address", probe)
