"""On a Ray that differs, calls work, and one line says that they are slower. Its version number does not matter."""

import subprocess
import sys
from pathlib import Path

import pytest
import ray

from rayrdma.framework.caller.remote.hook_checks import FLATTEN_ARGS, check_hooks_fit
from rayrdma.framework.caller.remote.ray_hooks import HOOKS
from tests.tally import Tally

DIFFERENCES = {
    "has other parameters": (FLATTEN_ARGS, lambda signature, args, kwargs, options: None),
    "is missing": (FLATTEN_ARGS, None),
    "does not use": ("ray.actor.ActorHandle._actor_method_call", lambda *args: None),
}
PROGRAM = """
import sys
import ray

ray.init(log_to_driver=False)
tally = ray.cloudpickle.loads(sys.stdin.buffer.read())
exec(sys.argv[1])
refs = [tally.add.remote() for _ in range(50)]
assert tally.add() == 51
tally.stop()
assert ray.get(refs) == [*range(1, 51)]
print(type(refs[0]).__name__)
"""


@pytest.mark.parametrize("cause", DIFFERENCES)
def test_a_difference_is_found_before_a_hook_is_installed(monkeypatch, cause):
    check_hooks_fit(HOOKS)
    monkeypatch.setattr(*DIFFERENCES[cause])
    with pytest.raises((LookupError, TypeError), match=cause):
        check_hooks_fit(HOOKS)


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize(
    ("change", "is_slower"),
    [
        ("ray.__version__ = '3.0.0'", False),
        ("del ray.cross_language._format_args", True),
        ("ray._private.worker.wait = lambda ray_waitables: None", True),  # ray.wait is another function now
    ],
)
def test_calls_work_on_another_ray(on_ray, change, is_slower):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, change],
        input=ray.cloudpickle.dumps(Tally.remote()),
        cwd=Path(__file__).parents[4],
        capture_output=True,
        timeout=60,
        check=False,
    )
    assert done.stdout.decode().split()[-1:] == ["ObjectRef" if is_slower else "DirectObjectRef"], done.stderr.decode()
    assert done.stderr.decode().count("calls to replicated actors are slower") == is_slower
