from pathlib import Path

from tests.ports import FIRST_PORT, free_port


def test_free_ports_are_distinct_and_not_ephemeral():
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    ports = {free_port() for _ in range(300)}
    assert len(ports) == 300
    has_other_ports = first > FIRST_PORT or last < 65535
    assert not (has_other_ports and ports.intersection(range(first, last + 1)))
