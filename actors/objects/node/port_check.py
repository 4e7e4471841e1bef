"""Whether the other machines' shares of an object can be reached from this one."""

from __future__ import annotations

import socket

from rayrdma.actors.objects.node.segments import MachineShare, MachineShares
from rayrdma.actors.ray_support.nodes import this_machine
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.endpoints import host_and_port

OPENING = 3.0
"""Seconds within which a port answers, also if the first packet is lost."""


def expect_open(shares: MachineShares) -> None:
    """See that what other machines have of an object can be reached from this one.

    Raises:
        EnvironmentProblem: something between the machines keeps connections away.
    """
    for share in shares:
        if error := closed(share, OPENING):
            host, port = host_and_port(share.address)
            raise EnvironmentProblem(
                f"port {port} of {host} can not be reached from this machine ({error}); an object on several takes "
                "any free port, so open all between them, or keep it on one with machines=1"
            ) from error


def closed(share: MachineShare, seconds: float) -> OSError | None:
    """Why another machine's part of an object can not be reached from this one; None if it can."""
    if share.machine == this_machine():
        return None
    try:
        socket.create_connection(host_and_port(share.address), seconds).close()
    except OSError as error:
        return error
    return None
