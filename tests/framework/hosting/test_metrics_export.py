"""Every name gets its metrics, and a figure that is unknown is not exported as zero."""

import os
import subprocess
import sys
from urllib.error import HTTPError
from urllib.parse import unquote

import pytest
from msgspec.structs import replace

from rayrdma.framework.common.metric_labels import metric_label
from rayrdma.framework.hosting import metrics
from rayrdma.framework.spec.status import MailStatus, ReplicaStatus, Status
from tests.heads import head
from tests.leftovers import wait_until_gone
from tests.monitoring import scrape
from tests.ports import free_port

LONG_NAME = "注文" * 500
PROGRAM = f"""
import ray, rayrdma

class Crème:
    def add(self):
        return 1

    def écris(self):
        with open("/dev/urandom", "rb") as file:
            self.noise = file.read(4)

ray.init(log_to_driver=False, logging_level="error")
pooled = rayrdma.replicated(pool="team")(Crème).options(name="pooled").remote()
for name in "café", {LONG_NAME!r}:
    actor = rayrdma.replicated(replicas=1)(Crème).options(name=name).remote()
    actor.écris()
    assert ray.get(actor.add.remote(), timeout=60) == 1
print("ready", flush=True)
input()
"""


def test_a_label_is_printable_ascii_and_names_stay_apart():
    assert metric_label('vision::a/b 50% "c"') == 'vision::a/b 50% "c"'
    assert metric_label("café\n") == "caf%C3%A9%0A"
    assert metric_label("caf%C3%A9") == "caf%25C3%25A9"
    labels = {metric_label(f"{LONG_NAME}/replica-{number}") for number in range(3)}
    assert [len(label) for label in labels] == [255] * 3


def test_figures_without_a_leader_are_not_exported_as_zero(monkeypatch):
    values = {}

    class Gauge:
        def __init__(self, name, *_):
            self.set = lambda value, tags: values.update({name.removeprefix("rayrdma_"): value})

    monkeypatch.setattr(metrics, "Gauge", Gauge)
    monkeypatch.setattr(metrics, "Counter", Gauge)
    leader = ReplicaStatus(0, 41, True, 9, 0.0, (), "", unstored=2, messages=MailStatus(due=3, failed=4))
    status = Status("shop", "Shop", ("a",), 3, 0, 9, {"shop": leader}, (), (), storage="/data")
    exporter = metrics.StatusMetrics()
    exporter.update(status)
    for replica in None, ReplicaStatus(1, 42, False, 0, 0.0, (), ""):
        exporter.update(replace(status, replicas={"shop": replica}))
        assert (values["unstored_calls"], values["due_messages"], values["failed_calls"]) == (2, 3, 4)


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_scrape_has_the_metrics_of_names_that_are_not_ascii(authenticated):
    port = free_port()
    ports = f"--metrics-export-port={port}", f"--dashboard-agent-listen-port={free_port()}"
    wanted = {
        *(
            (metric, "object", unquote(metric_label(name)))
            for name in ("café", LONG_NAME)
            for metric in ("may_lose_machines", "failed_calls", "call_seconds_count")
        ),
        ("applied_slots", "replica", "café"),
        ("nondeterministic_methods", "method", "Crème.écris"),
        ("objects", "kind", "__main__.Crème"),
    }

    def missing():
        try:
            found = scrape([port])
        except HTTPError as error:  # Ray's agent may fail one scrape on a busy host, and Prometheus then retries too
            with error:
                return {f"{error}: {error.read()}"}
        return wanted - {(name.removeprefix("ray_rayrdma_"), label, unquote(value)) for name, label, value in found}

    (script := authenticated / "program.py").write_text(PROGRAM, encoding="utf-8")
    with head(authenticated, "--include-dashboard=false", *ports) as address:
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": os.environ | {"RAY_ADDRESS": address}}
        # The program keeps running, because the caller exports the latency.
        with subprocess.Popen([sys.executable, script], text=True, **options) as program:
            try:
                assert program.stdout.readline() == "ready\n"
                wait_until_gone(missing)
            finally:
                program.communicate("\n")
