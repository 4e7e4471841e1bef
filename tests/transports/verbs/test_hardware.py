"""Ports, drivers and library versions that no software device has. The stub's answers stand in for them."""

import enum
from types import SimpleNamespace

import pytest

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.verbs import device as wrapper
from rayrdma.transports.verbs import here
from rayrdma.transports.verbs.device import Device, constants_of
from rayrdma.transports.verbs.handshake import Address

pytestmark = pytest.mark.verbs

INFINIBAND = 1
SUBNET = "fe80:0000:0000:0000:"
EMPTY_GID = ":".join(["0000"] * 8)


@pytest.fixture
def install(monkeypatch, tmp_path):
    """Return a function that adds a device with the given driver and port attributes."""
    real, ports = wrapper._device.Context, {}
    model = real(name=wrapper.device_names()[0])
    usual = {name: getattr(model.query_port(1), name) for name in ("lid", "link_layer", "active_mtu", "state")}
    capabilities = model.query_device()
    model.close()

    def context(name):
        port = ports[name]
        return SimpleNamespace(
            query_device=lambda: capabilities,
            query_port=lambda number: port,
            query_gid=lambda number, index: SimpleNamespace(gid=port.gids.get(index, EMPTY_GID)),
            close=lambda: None,
        )

    def add(name, driver="mlx5_core", **attributes):
        defaults = {"flags": 0, "active_speed": 32, "active_width": 2, "gid_tbl_len": 256}
        ports[name] = SimpleNamespace(**usual | defaults | {"gids": {0: SUBNET + "0000:0000:0000:0001"}} | attributes)
        (tmp_path / name / "device").mkdir(parents=True)
        (tmp_path / name / "device/driver").symlink_to(driver)

    monkeypatch.setattr(wrapper._device, "Context", context)
    monkeypatch.setattr(wrapper, "device_names", lambda: sorted(ports))
    monkeypatch.setattr(wrapper, "SYSFS", tmp_path)
    monkeypatch.setattr(wrapper, "DEVICE_FILES", tmp_path)
    return add


def test_constants_are_found_inside_enum_classes():
    flags = enum.IntFlag("ibv_access_flags", {"IBV_ACCESS_LOCAL_WRITE": 1, "IBV_ACCESS_ALIAS": 1})
    found = constants_of(SimpleNamespace(ibv_access_flags=flags, IBV_LINK_LAYER_ETHERNET=2))
    assert vars(found) == {"IBV_ACCESS_LOCAL_WRITE": 1, "IBV_ACCESS_ALIAS": 1, "IBV_LINK_LAYER_ETHERNET": 2}


def test_the_fastest_usable_device_in_hardware_is_chosen(install):
    install("a_soft", "rxe", active_speed=128)
    install("b_efa", "efa", active_speed=128)
    install("c_narrow", active_width=16)
    install("d_down", state=1, active_speed=128)
    install("e_fast")
    install("f_as_fast")
    assert Device().name == "e_fast"


def test_efa_is_explained(install):
    install("rdmap16s27", "efa")
    with pytest.raises(EnvironmentProblem, match=r"^rdmap16s27 is an AWS EFA device, .*; use TCP$"):
        Device()


def test_missing_device_files_are_explained(install, monkeypatch, tmp_path):
    install("mlx5_0")
    monkeypatch.setattr(wrapper, "DEVICE_FILES", tmp_path / "none")
    with pytest.raises(EnvironmentProblem, match=r"has the RDMA device mlx5_0, but .* is missing; give it to this"):
        Device()


def test_all_gids_are_searched(install):
    install("mlx5_0", gids={0: SUBNET + "0000:0000:0000:0001", 200: "0000:0000:0000:0000:0000:ffff:0a00:0001"})
    assert str(Device()) == "mlx5_0:1:200 (mlx5_core)"


@pytest.mark.parametrize(
    ("flags", "peer_is_global", "peer_subnet", "is_global"),
    [(0, False, SUBNET, 0), (1, False, SUBNET, 1), (0, True, SUBNET, 1), (0, False, "fec0:0000:0000:0001:", 1)],
)
def test_infiniband_gets_a_route_header_if_either_port_needs_one(
    install, flags, peer_is_global, peer_subnet, is_global
):
    install("mlx5_0", link_layer=INFINIBAND, flags=flags)
    peer = Address(peer_subnet + "0000:0000:0000:0002", 7, 1, 1, reads=2, is_global=peer_is_global)
    attributes = Device()._attributes(0, peer)
    assert (attributes.ah_attr.is_global, attributes.ah_attr.dlid) == (is_global, 7)
    assert attributes.max_rd_atomic == attributes.max_dest_rd_atomic == 2


@pytest.mark.parametrize(("text", "expected"), [("", 0), ("104", 104), ("255", 255)])
def test_queue_pairs_get_the_traffic_class(install, monkeypatch, text, expected):
    install("mlx5_0")
    routes, route = [], wrapper.GlobalRoute
    monkeypatch.setattr(wrapper, "GlobalRoute", lambda **fields: routes.append(route(**fields)) or routes[-1])
    monkeypatch.setenv(here.TRAFFIC_CLASS_VARIABLE, text)
    here.open_device()._attributes(0, Address(SUBNET + "0000:0000:0000:0002", 0, 1, 1))
    assert [each.traffic_class for each in routes] == [expected]


@pytest.mark.parametrize("text", ["256", "-1", "0x68", "high\n"])
def test_a_malformed_traffic_class_is_explained(monkeypatch, text):
    monkeypatch.setenv(here.TRAFFIC_CLASS_VARIABLE, text)
    with pytest.raises(EnvironmentProblem, match=r"^RAYRDMA_TRAFFIC_CLASS=.* is not a traffic class; use 0 to 255"):
        here.open_device()


def test_a_card_without_atomics_is_explained(install, monkeypatch):
    """This is also how mlx5 presents a card whose atomics do not respond in the host's byte order."""
    install("mlx5_0")
    context = wrapper._device.Context(name="mlx5_0")
    context.query_device = lambda: SimpleNamespace(atomic_caps=0)
    monkeypatch.setattr(wrapper._device, "Context", lambda name: context)
    with pytest.raises(EnvironmentProblem, match="mlx5_0 has no atomic operations"):
        Device()


def test_a_limit_on_locked_memory_is_accepted_only_if_it_is_large(monkeypatch):
    monkeypatch.setattr(here, "lockable_bytes", lambda: here.MIN_LOCKABLE_BYTES)
    assert here.check_usable_for_actors()
    monkeypatch.setattr(here, "lockable_bytes", lambda: 8 << 20)
    with pytest.raises(EnvironmentProblem, match=r"only 8,192 KiB may be locked, and verbs needs 256 MiB"):
        here.check_usable_for_actors()
