"""A simulation leaves the rest of the user's test run as it found it."""

import subprocess
import sys
import time

import pytest

import rayrdma
from rayrdma.testing import SimulatedCluster

PROGRAM = """
import datetime, logging, os, random, sys, time, uuid
from unittest.mock import patch
import rayrdma
from rayrdma.framework.determinism import effects
from rayrdma.testing import SimulatedCluster

@rayrdma.replicated
class Clock:
    def read(self):
        return time.time(), datetime.datetime.now().timestamp(), rayrdma.now()

bound_earlier = datetime.datetime.now

def patched_parts():
    # time-machine and the like rewrite built-in functions, and so need the real ones.
    builtins = time.time, time.gmtime, time.strftime, os.urandom, print, datetime.datetime.now, datetime.date.today
    builtins += (bound_earlier,)
    others = uuid.uuid1.__code__, logging.Handler.handle, random.choice.__func__, vars(random._inst).copy()
    return [type(each.__self__) for each in builtins], others

def is_audit_hook_on():
    checks = []
    with patch.object(effects, "current_context", checks.append):
        open(os.devnull).close()
    return bool(checks)

before = patched_parts()
for _ in range(2):
    with SimulatedCluster():
        assert is_audit_hook_on()
        readings = Clock.remote().read()
        assert max(readings) - min(readings) < 0.01, readings
    assert patched_parts() == before
    assert not is_audit_hook_on()
"""


@pytest.mark.slow
def test_no_patch_outlasts_a_simulation():
    subprocess.run([sys.executable, "-c", PROGRAM], check=True)


@rayrdma.replicated
class Model:
    def evaluate(self):
        with sys.modules["torch"].no_grad():
            time.sleep(60)

    def records_gradients(self):
        return sys.modules["torch"].is_grad_enabled()


def test_a_method_that_sleeps_without_gradients_affects_no_other_thread():
    torch = pytest.importorskip("torch", reason="needs PyTorch")
    with SimulatedCluster() as cluster:
        sleeping, other = Model.remote(), Model.remote()
        sleeping.evaluate.remote()
        cluster.advance(1)
        assert other.records_gradients()
        assert torch.is_grad_enabled()
    assert torch.is_grad_enabled()
