"""A pytest plugin that gives ``transport="verbs"`` to every actor, pool and group that the tests' process creates."""

from dataclasses import replace

import pytest

from rayrdma.framework.hosting import creation


@pytest.fixture(autouse=True)
def verbs_everywhere(monkeypatch):
    start, started = creation._start_ray_actors, []

    def start_with_verbs(name, spec, *args):
        ref = start(name, replace(spec, transport="verbs"), *args)
        started.append(ref.log_directory().segments.transport)
        return ref

    monkeypatch.setattr(creation, "_start_ray_actors", start_with_verbs)
    yield
    assert {*started} <= {"verbs"}
