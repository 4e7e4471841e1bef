"""The latency metric of ``.remote()`` calls. The caller records it."""

from __future__ import annotations

from ray.util.metrics import Histogram

from rayrdma.framework.common.metric_labels import metric_label

LATENCY_BUCKETS_S = [0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 1.0]
"""The upper bounds of the histogram's buckets."""


def call_latency(name: str) -> Histogram:
    """Return this process's histogram for the stand-alone actor or the pool with this name."""
    description = "Time from sending a .remote() call to the log to its response, which follows its commit."
    histogram = Histogram("rayrdma_call_seconds", description, LATENCY_BUCKETS_S, ("object",))
    histogram.set_default_tags({"object": metric_label(name)})
    return histogram
