"""Names of objects and namespaces of jobs."""

from __future__ import annotations

import subprocess
import sys

import pytest

import rayrdma
from rayrdma.framework.api import replicated_class
from tests.cli.command import environment

pytestmark = pytest.mark.live

JOB = """
import ray, rayrdma
ray.init(namespace="vision", log_to_driver=False)
own = rayrdma.Dict("settings")
assert not own
assert rayrdma.Dict("settings", namespace="") == {"model": "of all others"}
assert rayrdma.Dict("older") == {"found": True}
own["model"] = "of vision"
assert rayrdma.get_actor("settings").size() == rayrdma.get_actor("vision::settings").size() == 1
rayrdma.get_actor(rayrdma.Counter()._actor._info.name).stop()  # without a name it belongs to all
rayrdma.Group("settings group").stop()
"""


@pytest.mark.slow
def test_each_namespace_has_its_own_names(on_ray: str, monkeypatch: pytest.MonkeyPatch) -> None:
    shared = rayrdma.Dict("settings")
    shared["model"] = "of all others"
    with monkeypatch.context() as before:  # releases without namespaces made it so
        before.setattr(replicated_class, "resolve_namespace", lambda name, _: (None, name))
        older = rayrdma.Dict("older")
    older["found"] = True
    ran = subprocess.run([sys.executable, "-c", JOB], env=environment(), capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr
    theirs = rayrdma.Dict("settings", namespace="vision")
    assert dict(theirs) == {"model": "of vision"}
    assert repr(theirs) == "<rayrdma.Dict at 'vision::settings': entries=1>"
    assert dict(rayrdma.Dict("vision::settings")) == dict(theirs)
    for wrong in (lambda: rayrdma.get_actor("settings", "speech"), lambda: rayrdma.get_actor("theirs")):
        with pytest.raises(ValueError, match=r"^there is no replicated actor '.*'; there are older, settings, vis"):
            wrong()
    nested = rayrdma.Dict("vision::settings", namespace="speech")
    assert repr(nested) == "<rayrdma.Dict at 'speech::vision::settings': entries=0>"
    for thing in shared, older, theirs, nested:
        thing.stop()
