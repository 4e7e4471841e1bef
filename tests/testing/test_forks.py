"""A simulated fork must not change its parent's modules."""

import importlib

import pytest

from rayrdma.framework.code.bundle import bundle_class
from rayrdma.framework.code.importer import BundleImporter
from rayrdma.framework.replica import protocol
from rayrdma.testing import SimulatedCluster

pytestmark = pytest.mark.world


class Box:
    pass


def test_what_a_forked_child_imports_does_not_reach_its_parent():
    modules = []

    def load():
        BundleImporter().use(code)
        modules.append(importlib.import_module(__name__))
        return [b"loaded"]

    with SimulatedCluster(storage=False):
        code = bundle_class(Box, {}, Box())
        load()
        assert protocol.fork_call(load, 1).wait()
        parents, childs = modules
        assert importlib.import_module(__name__) is parents is not childs
