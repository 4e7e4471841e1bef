"""Holds the dashboard and the alert rules against what a Ray exports. As a program it makes objects to be watched."""

from __future__ import annotations

import json
import os
import re
import signal
import sys
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

import yaml

from tests.leftovers import wait_for, wait_until_gone

MANIFESTS = Path(__file__).parents[1] / "clusters" / "manifests"
METRIC = r"ray_rayrdma_\w+"
LABELS = r"(?:by|on) \(([^)]*)\)|(\w+)=~?\"|\{\{ ?(?:\$labels\.)?(\w+) ?\}\}|, (\w+)\)$"
"""Where labels stand: in an aggregation or a join, in a selector, in a legend or summary, and in ``label_values``."""
OF_OTHERS = {"ray_io_cluster", "alertname"}
"""Labels that KubeRay and Prometheus add."""


def named() -> set[tuple[str, str]]:
    """Each metric that the dashboard or a rule names, with each label that it takes it to have.

    A query with several metrics takes all of them to have all of its labels.
    """
    dashboard = json.loads((MANIFESTS / "dashboard.json").read_text())
    (group,) = yaml.safe_load((MANIFESTS / "alerts.yaml").read_text())["groups"]
    queries = [
        *(variable["query"] for variable in dashboard["templating"]["list"]),
        *(each["legendFormat"] + each["expr"] for panel in dashboard["panels"] for each in panel["targets"]),
        *(" ".join([*rule["annotations"].values(), rule["expr"]]) for rule in group["rules"]),
    ]
    return {
        (metric, label)
        for query in queries
        for metric in re.findall(METRIC, query)
        for found in re.findall(LABELS, query)
        for label in {"object", *"".join(found).split(", ")} - OF_OTHERS
    }


def scrape(ports: list[int]) -> set[tuple[str, str, str]]:
    """Each metric of ours that the nodes with these ports export now, with each of its labels and its value."""
    text, token = "", Path(os.environ["RAY_AUTH_TOKEN_PATH"]).read_text()  # from 2.61 Ray asks for it here, too
    for port in ports:
        request = Request(f"http://127.0.0.1:{port}/metrics", headers={"Authorization": f"Bearer {token}"})
        with build_opener(ProxyHandler({})).open(request) as answer:
            text += answer.read().decode()
    samples = re.findall(rf"^({METRIC})\{{(.*)\}}", text, re.MULTILINE)
    return {(metric, *label) for metric, labels in samples for label in re.findall(r'(\w+)="([^"]+)"', labels)}


def exported(ports: list[int]) -> set[tuple[str, str]]:
    """The result of `scrape` without the labels' values."""
    return {(metric, label) for metric, label, _ in scrape(ports)}


def expect_all_exported(ports: list[int]) -> None:
    """Ray exports all that is named, and the dashboard shows all that Ray exports."""
    # The failover's counter appears only with the restarted manager's next report, which may follow all other metrics.
    wanted = named() | {("ray_rayrdma_call_seconds_sum", "object"), ("ray_rayrdma_fail_overs_total", "object")}
    wait_until_gone(lambda: wanted - exported(ports))
    unused = {metric for metric, _ in exported(ports)} - {metric for metric, _ in wanted}
    assert not unused, f"neither the dashboard nor an alert uses {unused}"


def make_objects(storage: str) -> None:
    """A pool, and a stored object that has had a fail-over and a call through Ray. They stay."""
    import ray

    import rayrdma

    class Tally:
        def add(self) -> None: ...

    ray.init(log_to_driver=False, logging_level="error")
    rayrdma.Counter("pooled", storage_path="").add(1)
    tally = rayrdma.replicated(storage_path=storage)(Tally).options(name="tally").remote()
    # The death of a leader that no other replica has heard of is no fail-over.
    os.kill(wait_for(lambda: (status := tally.status()).whole and status.leader, "all replicas").pid, signal.SIGKILL)
    ray.get(tally.add.remote())
    wait_for(lambda: tally.status().leaders, "the fail-over")


if __name__ == "__main__":
    make_objects(sys.argv[1])
