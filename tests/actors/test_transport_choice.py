"""The transport that each pair gets, given what has worked between the sites."""

import errno
from collections import defaultdict

import pytest

from rayrdma.actors.route_probe import Route, RouteProbe, Site, survey
from rayrdma.actors.transport_choice import TransportChooser, describe_fallbacks
from rayrdma.model.errors import EnvironmentProblem, UsageError

HERE = "here"
DEVICE, NONE = Site("node0", HERE, has_card=True), Site("node0", HERE, "no RDMA device")
FAR_DEVICE, FAR = Site("node1", "there", has_card=True), Site("node1", "there", "no RDMA device")
CLOSED = Route("timed out", "its handshake needs TCP")
SILENT = Route(no_verbs="no response")


def chooser(wanted, routes=()):
    return TransportChooser(wanted, defaultdict(Route, routes), HERE)


def choose(wanted, memory, *processes, routes=(), **options):
    return [each.transport for each in chooser(wanted, routes).for_memory(memory, processes, **options).values()]


@pytest.mark.parametrize(
    ("memory", "processes", "routes", "transports"),
    [
        (DEVICE, [DEVICE], {}, ["verbs"]),
        (DEVICE, [NONE, DEVICE], {}, ["tcp", "verbs"]),  # the first one asks the memory's host
        (FAR_DEVICE, [DEVICE, FAR_DEVICE], {}, ["verbs", "verbs"]),
        (DEVICE, [NONE], {}, ["shm"]),
        (NONE, [DEVICE], {}, ["shm"]),
        (NONE, [NONE, FAR], {}, ["tcp", "tcp"]),
        (FAR, [FAR], {}, ["tcp"]),  # the coordinator maps segments too
        (DEVICE, [DEVICE], {(DEVICE, DEVICE): SILENT}, ["shm"]),
        (FAR_DEVICE, [DEVICE, FAR_DEVICE], {(DEVICE, FAR_DEVICE): SILENT}, ["tcp", "verbs"]),
        (FAR_DEVICE, [DEVICE], {(FAR_DEVICE, FAR_DEVICE): SILENT}, ["tcp"]),
        (FAR_DEVICE, [DEVICE, FAR_DEVICE], {(DEVICE, FAR_DEVICE): CLOSED}, ["ray-channel", "verbs"]),
        (FAR, [NONE, FAR], {(NONE, FAR): CLOSED}, ["ray-channel", "tcp"]),
        (NONE, [FAR], {(NONE, FAR): CLOSED}, ["tcp"]),  # a firewall may work in one direction
    ],
)
def test_auto_takes_the_fastest_that_has_worked(memory, processes, routes, transports):
    assert choose("auto", memory, *processes, routes=routes) == transports


def test_a_run_may_keep_auto_from_verbs():
    assert [choose(wanted, DEVICE, DEVICE, avoids_verbs="why") for wanted in ("auto", "verbs")] == [["shm"], ["verbs"]]


@pytest.mark.parametrize("site", [DEVICE, NONE])
@pytest.mark.parametrize("wanted", ["shm", "tcp", "ray-channel"])
def test_a_requested_transport_is_used(wanted, site):
    assert choose(wanted, site, site) == [wanted]


def test_messages_use_ray_only_on_request_or_where_no_port_is_open():
    auto = chooser("auto", {(NONE, FAR): CLOSED})
    assert [auto.for_messages(*pair).transport for pair in [(NONE, FAR), (FAR, NONE)]] == ["ray-channel", "zeromq"]
    assert chooser("ray-channel").for_messages(FAR, NONE).transport == "ray-channel"


def test_only_what_has_failed_is_reported_and_only_once():
    auto = chooser("auto", {(NONE, FAR): CLOSED})
    assert describe_fallbacks(auto.for_memory(NONE, [NONE, FAR]).values()) == []
    assert describe_fallbacks([*auto.for_memory(FAR, [NONE]).values(), auto.for_messages(NONE, FAR)]) == [
        "from tcp to ray-channel: node0 cannot connect to node1 (timed out); open all TCP ports between the nodes"
    ]
    down = Site("node0", HERE, "it is down", has_card=True)
    assert describe_fallbacks(auto.for_memory(down, [down]).values()) == ["from verbs to shm: on node0, it is down"]


@pytest.mark.parametrize(("memory", "processes"), [(NONE, [DEVICE]), (DEVICE, [DEVICE, NONE]), (DEVICE, [FAR])])
def test_verbs_needs_a_device_at_every_party(memory, processes):
    with pytest.raises(EnvironmentProblem) as caught:
        choose("verbs", memory, *processes)
    assert str(caught.value) == "the verbs transport needs an RDMA device on every node: no RDMA device"


@pytest.mark.parametrize(("wanted", "route"), [("verbs", SILENT), ("verbs", CLOSED), ("tcp", CLOSED)])
def test_a_requested_transport_never_falls_back(wanted, route):
    with pytest.raises(EnvironmentProblem, match=r"node0 .*to node1 .*, or use --transport auto$"):
        choose(wanted, FAR_DEVICE, DEVICE, routes={(DEVICE, FAR_DEVICE): route})


@pytest.mark.parametrize(("memory", "processes"), [(FAR, [NONE]), (NONE, [NONE, FAR])])
def test_shared_memory_is_that_of_one_host(memory, processes):
    with pytest.raises(UsageError, match=r"^the shm transport needs all actors on one host; use --transport auto$"):
        choose("shm", memory, *processes)


@pytest.mark.parametrize(("wanted", "site"), [("auto", DEVICE), ("auto", NONE), ("verbs", DEVICE), ("shm", NONE)])
def test_only_a_memory_that_answers_by_itself_counts_its_operations(wanted, site):
    with pytest.raises(UsageError, match=r"cannot count its operations, .* use --transport tcp or ray-channel$"):
        choose(wanted, site, site, counts=True)
    for served in "tcp", "ray-channel":
        assert choose(served, site, site, counts=True) == [served]


def test_a_node_that_cannot_listen_on_its_address_still_shares_memory(monkeypatch):
    """Behind NAT, the address that Ray was given for a node belongs to none of its interfaces."""

    def refuse(*_, **__):
        raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")

    monkeypatch.setattr("socket.create_server", refuse)
    monkeypatch.setattr(probe := RouteProbe(), "listening_address", lambda: "127.0.0.1")
    routes = survey([DEVICE], lambda method, calls: [getattr(probe, method)(*calls[DEVICE])], with_verbs=True)
    assert choose("auto", DEVICE, DEVICE, routes=routes) == ["shm"]
    with pytest.raises(EnvironmentProblem, match=r"cannot listen on 127\.0\.0\.1: Cannot assign requested address"):
        choose("tcp", DEVICE, DEVICE, routes=routes)
