"""A script's class keeps its file name in a pickle. Only the newest cloudpickle of ``make test-versions`` erases it."""

import subprocess
import sys

import pytest

from tests.cli.command import environment

SCRIPT = """
import pickle, traceback
from rayrdma.framework.code.bundle import bundle_class, bundle_upgrade

class Shop:
    @classmethod
    def migrate(cls, old):
        return cls()

    def fail(self):
        return (lambda: 1 / 0)()

before = bundle_class(Shop, {}, Shop())
copy = pickle.loads(before.kind)  # this also replaces the methods of the original
assert bundle_upgrade(Shop, {}, before) is None, "an upgrade to the same class would migrate the state again"
try:
    copy().fail()
except ZeroDivisionError as error:
    assert {frame.filename for frame in traceback.extract_tb(error.__traceback__)} == {__file__}
"""


@pytest.mark.slow
@pytest.mark.versions
def test_a_pickled_class_keeps_its_version_and_its_tracebacks(tmp_path):
    (tmp_path / "shop.py").write_text(SCRIPT)
    subprocess.run([sys.executable, tmp_path / "shop.py"], env=environment(), check=True)
