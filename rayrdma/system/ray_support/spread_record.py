"""Records in Ray's key-value store the nodes to which a single-node actor has spread. Its spec lists only the first."""

from __future__ import annotations

from collections.abc import Sequence

from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_get, _internal_kv_put

from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import NAMESPACE


def record_spread(instance_id: str, nodes: Sequence[str]) -> None:
    """Record the ids of the nodes to which an actor spreads."""
    _internal_kv_put(f"spread {instance_id}", " ".join(nodes).encode(), namespace=NAMESPACE)


def spread_nodes(instance_id: str) -> tuple[str, ...]:
    """Return the ids of the nodes to which an actor has spread; empty if it has not."""
    return tuple((_internal_kv_get(f"spread {instance_id}", namespace=NAMESPACE) or b"").decode().split())


def has_spread(instance_id: str) -> bool:
    """Return whether an actor is known to have spread. That is False while Ray's head is unreachable."""
    return head().is_reachable() and bool(spread_nodes(instance_id))


def forget_spread(instance_id: str) -> None:
    """Delete the record of an actor that has stopped."""
    _internal_kv_del(f"spread {instance_id}", namespace=NAMESPACE)
