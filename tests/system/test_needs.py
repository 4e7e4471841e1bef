"""Which machines are chosen, out of what Ray tells of them."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from rayrdma.model.errors import UsageError
from rayrdma.system.needs import Needs


def node(number: int, alive: bool = True, rdma: float = 0, **labels: str) -> dict[str, Any]:
    return {
        "NodeID": f"machine {number}",
        "NodeManagerAddress": f"10.0.0.{number}",
        "Alive": alive,
        "Resources": {"CPU": 4.0, "memory": 2e9 + number} | ({"rdma": rdma} if rdma else {}),
        "Labels": {"ray.io/node-id": f"machine {number}", **labels},
    }


NODES = [node(4, rack="b"), node(3, rack="b", rdma=1), node(2, alive=False, rack="b"), node(1, rack="a", rdma=2)]


def first(count: int | None, lost: int = 0, **needs: Any) -> list[int]:
    def answers(node: Any) -> bool:
        return bool(node["NodeID"] != f"machine {lost}")

    return [int(machine[-1]) for machine in Needs(**needs).first(count, NODES, "machine 3", answers)]


def test_this_machine_comes_first_and_a_lost_one_is_not_chosen() -> None:
    assert first(None) == [3, 1, 4]
    assert first(2) == [3, 1]
    assert first(2, lost=1) == [3, 4]
    assert first(None, labels={"rack": "b"}) == [3, 4]
    assert first(1, resources={"rdma": 2}) == [1], "this machine has too little"


@pytest.mark.parametrize(
    ("count", "needs", "message"),
    [
        (4, {}, "4 nodes are required, but Ray can reach only 3; start more nodes, or request fewer"),
        (3, {"labels": {"rack": "b"}}, "3 nodes with rack=b are required, but Ray can reach only 2"),
        (
            None,
            {"labels": {"rack": "c"}},
            "no reachable node has rack=c; add such a node, or request only what is available: rack=a, rack=b",
        ),
        (
            1,
            {"resources": {"rdma": 3}},
            "no reachable node has rdma=3; add such a node, or request only what is available: CPU=4, rdma=1, rdma=2",
        ),
    ],
)
def test_machines_that_are_not_there(count: int | None, needs: Any, message: str) -> None:
    with pytest.raises(UsageError) as refused:
        first(count, **needs)
    assert str(refused.value).startswith(message)


@pytest.mark.parametrize("on_one_host", [False, True])
def test_names_select_the_other_nodes_evenly_and_a_lost_node_reorders_no_others(on_one_host: bool) -> None:
    nodes = [node(number) | ({"NodeManagerAddress": "10.0.0.1"} if on_one_host else {}) for number in range(6)]
    seconds: Counter[str] = Counter()
    for name in map(str, range(500)):
        order = Needs().first(None, nodes, "machine 3", bool, name)
        assert order[0] == "machine 3"
        assert Needs().first(None, nodes[:0:-1], "machine 3", bool, name) == tuple(n for n in order if n != "machine 0")
        seconds[order[1]] += 1
    assert len(seconds) == 5
    assert min(seconds.values()) > 70
