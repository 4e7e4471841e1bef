"""Checks that this node can reach the TCP ports of the other nodes that host a part (a *share*) of an actor."""

from __future__ import annotations

import socket

from rayrdma.framework.node.segments import MachineShare, MachineShares
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.nodes import this_node_id
from rayrdma.transports.endpoints import host_and_port

PORT_CONNECT_TIMEOUT_S = 3.0
"""The timeout for connecting to a port. It is long enough for TCP to retransmit a lost first packet."""


def check_ports_reachable(shares: MachineShares) -> None:
    """Check that this node can connect to every other node that hosts a share of an actor.

    Raises:
        EnvironmentProblem: a port is unreachable, for example because a firewall blocks it.
    """
    for share in shares:
        if error := probe_port(share, PORT_CONNECT_TIMEOUT_S):
            host, port = host_and_port(share.address)
            raise EnvironmentProblem(
                f"port {port} of {host} cannot be reached from this node ({error}); a multi-node actor uses any free "
                "port, so open all TCP ports between the nodes, or keep the actor on one node with machines=1"
            ) from error


def probe_port(share: MachineShare, seconds: float) -> OSError | None:
    """Try to connect to a share's port. Return the error, or None if the port is open or the share is local."""
    return None if share.machine == this_node_id() else probe_address(share.address, seconds)


def probe_address(address: str, seconds: float) -> OSError | None:
    """Try to connect to a port. Return the error, or None if it is open."""
    try:
        socket.create_connection(host_and_port(address), seconds).close()
    except OSError as error:
        return error
    return None
