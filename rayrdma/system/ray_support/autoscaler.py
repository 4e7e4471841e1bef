"""Asks Ray's autoscaler for nodes, through a placement group that needs them.

``ray.autoscaler.sdk.request_resources`` is unsuitable: it replaces the user's own request, and cannot ask for distinct
nodes. Ray removes the placement group if the actor that has created it dies.
"""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Collection
from typing import Any

import ray
from ray.experimental.internal_kv import _internal_kv_get

from rayrdma.system.needs import Needs

TOKEN_AMOUNT = 0.001
"""How much of each resource a bundle takes. The group only has to exist, and reserves next to nothing."""
RENEWAL_DELAY_S = 600.0
"""How long after a request was fulfilled the actor asks again, if it still lacks nodes."""
STATUS_KEY = "__autoscaling_status"
"""The key under which version 1 of the autoscaler publishes its status, even if it only monitors a fixed cluster."""
VERSION_2_KEY, VERSION_2_NAMESPACE = "__autoscaler_v2_enabled", "__autoscaler"
"""Where Ray's control store records whether version 2 of the autoscaler is enabled."""
_UNMANAGED_TYPE = re.compile("node_[0-9a-f]+")


def has_autoscaler() -> bool:
    """Return whether the cluster may have an autoscaler. Without one, a request only causes warnings from Ray."""
    # Version 2 requires this variable on every node, but KubeRay also sets it in a cluster of a fixed size.
    if "RAY_CLOUD_INSTANCE_ID" in os.environ and _internal_kv_get(VERSION_2_KEY, namespace=VERSION_2_NAMESPACE) == b"1":
        return True
    report = json.loads(_internal_kv_get(STATUS_KEY) or "{}").get("autoscaler_report") or {}
    return any(not _UNMANAGED_TYPE.fullmatch(node_type) for node_type in report.get("active_nodes", ()))


class NodeRequest:
    """One actor's standing request for nodes that satisfy ``needs``."""

    def __init__(self, needs: Needs) -> None:
        self._needs, self._bundles, self._renew_at = needs, 0, 0.0
        self._group: Any = None

    def update(self, wanted: int, present: Collection[str]) -> None:
        """Request ``wanted`` nodes in all, or withdraw the request if the ``present`` ones are enough."""
        bundles = 0
        if len(present) < wanted and has_autoscaler():
            # A node without CPUs, such as many a head node, cannot take a bundle.
            without_cpus = {node["NodeID"] for node in ray.nodes() if not node["Resources"].get("CPU")}
            bundles = wanted - len(without_cpus.intersection(present))
        if bundles != self._bundles:
            self._withdraw()
            self._bundles, self._renew_at = bundles, 0.0
        if self._group is not None and ray.util.placement_group_table(self._group)["state"] == "CREATED":
            # The nodes are there but unusable, or not used yet. The group would block tasks that need all their CPUs.
            self._withdraw()
            self._renew_at = time.monotonic() + RENEWAL_DELAY_S
        if bundles and self._group is None and time.monotonic() >= self._renew_at:
            bundle = {name: TOKEN_AMOUNT for name in ("CPU", *self._needs.resources) if name != "memory"}
            labels = {"bundle_label_selector": [dict(self._needs.labels)] * bundles} if self._needs.labels else {}
            self._group = ray.util.placement_group([bundle] * bundles, "STRICT_SPREAD", **labels)

    def _withdraw(self) -> None:
        if self._group is not None:
            ray.util.remove_placement_group(self._group)
            self._group = None
