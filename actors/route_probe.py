"""Find out which transports work between the nodes of a run, with the tests that replicated actors use.

This module must not need the ``lab`` extra, because `rayrdma doctor` uses it.
"""

from __future__ import annotations

import secrets
import socket
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from typing import Any, NamedTuple, NoReturn

import ray

from rayrdma.framework.hosting.verbs_host import CONNECTION_TEST_TIMEOUT_S
from rayrdma.framework.node.port_check import PORT_CONNECT_TIMEOUT_S, probe_address
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.endpoints import endpoint_of, family
from rayrdma.transports.sockets import new_key
from rayrdma.transports.verbs.layout import MAX_PROCESSES

MAX_PARALLEL_TESTS = 64
"""A firewall that drops packets makes a test wait for its timeout, so a site runs many at once."""


class Site(NamedTuple):
    """The actors that reach others in the same way: those of one node that agree about its device.

    Attributes:
        node: the node's name for messages, such as "node0".
        host: the identity of its host. Actors with the same value can share memory.
        no_device: the reason why they have no usable RDMA device, or an empty string if they have one.
        has_card: whether the node has a device that is meant to be used, even if it is unusable.
    """

    node: str
    host: str
    no_device: str = ""
    has_card: bool = False


class Route(NamedTuple):
    """Why TCP and verbs do not work from one site to another; empty if the test has passed or was not needed."""

    no_tcp: str = ""
    no_verbs: str = ""


class ProbeTarget(NamedTuple):
    """The addresses at which a site can be tested. ``verbs`` is empty if that is not to be tested.

    If the site cannot listen, both are empty, and ``no_listener`` says why.
    """

    tcp: str
    verbs: str
    no_listener: str = ""


class RouteProbe:
    """The methods with which one actor of each site takes part in a `survey`."""

    _probe_servers: ExitStack

    def listening_address(self) -> str:
        """Return the IP address on which to listen."""
        return ray.util.get_node_ip_address()  # type: ignore[no-any-return]

    def open_probe(self, testers: int, with_verbs: bool) -> ProbeTarget:
        """Listen for the tests of so many sites, on any free ports, as the transports themselves do."""
        self._probe_servers = ExitStack()
        address = self.listening_address()
        try:
            # The kernel completes a connection by itself, so a busy node passes too.
            listener = socket.create_server((address, 0), family=family(address), backlog=socket.SOMAXCONN)
        except OSError as error:  # behind NAT, for example; a run on one host needs no port
            return ProbeTarget("", "", f"it cannot listen on {address}: {error.strerror or error}")
        tcp = endpoint_of(address, self._probe_servers.enter_context(listener).getsockname()[1])
        if not with_verbs:
            return ProbeTarget(tcp, "")
        from rayrdma.transports.verbs.server import VerbsServer  # imported late, because pyverbs is optional

        secret = secrets.token_hex(16)
        server = VerbsServer(endpoint_of(address, 0), new_key(), secret, testers, _no_memory, lambda job, error: None)
        self._probe_servers.callback(server.close)
        return ProbeTarget(tcp, f"{server.address}|{secret}")

    def test_routes(self, tester: int, testers: int, targets: Sequence[ProbeTarget], with_verbs: bool) -> list[Route]:
        """Test the route to each target. No other site may use the number ``tester`` meanwhile."""
        with ThreadPoolExecutor(MAX_PARALLEL_TESTS) as threads:
            return [*threads.map(partial(_test_route, tester, testers, with_verbs), targets)]

    def close_probe(self) -> None:
        """Stop listening."""
        self._probe_servers.close()


def _no_memory(name: str) -> NoReturn:
    raise FileNotFoundError(name)


def _test_route(tester: int, testers: int, with_verbs: bool, target: ProbeTarget) -> Route:
    if target.no_listener:
        return Route(target.no_listener, target.no_listener)
    if error := probe_address(target.tcp, PORT_CONNECT_TIMEOUT_S):
        return Route(error.strerror or str(error), "its handshake needs TCP; open all TCP ports between the nodes")
    if not (with_verbs and target.verbs):
        return Route()
    from rayrdma.transports.verbs.client import VerbsClient

    try:
        with closing(VerbsClient(tester, testers, None)) as client:
            why = client.test(target.verbs, CONNECTION_TEST_TIMEOUT_S)
    except EnvironmentProblem as problem:  # it names its own remedy
        return Route(no_verbs=str(problem))
    return Route(no_verbs=why and f"{why}; choose devices in one subnet with RAYRDMA_DEVICE")


CallProbes = Callable[[str, Mapping[Site, tuple[Any, ...]]], list[Any]]
"""Calls a method of `RouteProbe` at some sites at once, with each site's arguments, and returns the results."""


def calling(actors: Mapping[Site, Any], get: Callable[[list[Any]], list[Any]]) -> CallProbes:
    """Return the `CallProbes` for one Ray actor of each site. ``get`` waits for the results of calls."""
    return lambda method, calls: get([getattr(actors[site], method).remote(*each) for site, each in calls.items()])


def survey(sites: Sequence[Site], call: CallProbes, with_verbs: bool) -> dict[tuple[Site, Site], Route]:
    """Test the route from each site to each site, itself included. Verbs is tested only between usable devices."""
    testers = min(len(sites), MAX_PROCESSES)
    has_verbs = {site: with_verbs and not site.no_device for site in sites}
    targets = call("open_probe", {site: (testers, has_verbs[site]) for site in sites})
    routes: dict[tuple[Site, Site], Route] = {}
    for first in range(0, len(sites), testers):  # a memory has only so many process ids
        group = sites[first : first + testers]
        calls = {site: (tester, testers, targets, has_verbs[site]) for tester, site in enumerate(group)}
        for site, found in zip(group, call("test_routes", calls), strict=True):
            routes |= {(site, target): route for target, route in zip(sites, found, strict=True)}
    call("close_probe", dict.fromkeys(sites, ()))
    return routes
