"""An actor whose source a test edits, in each of the ways in which a class is shipped."""

import sys
from textwrap import dedent
from types import ModuleType

import cloudpickle
import pytest

from rayrdma.framework.core.consensus.interface import UPGRADE
from rayrdma.framework.core.coroutines.upgrade import CarryOver
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.serde.state import dump_with_code
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.replica.status_parts import task_status
from tests.framework.core.coroutines.driver import Driven

MODULE = "edited_shop"


class Versions:
    """Loads the class ``Shop`` of each version, as a replica does."""

    def __init__(self, shipped_as):
        self.shipped_as = shipped_as
        self.known = {}

    def add(self, version, source):
        module = sys.modules[MODULE] = ModuleType("__main__" if self.shipped_as == "script" else MODULE)
        exec(source, vars(module))
        cls = module.Shop
        if self.shipped_as == "decorated":
            module.Shop = None
        self.known[version] = module, cls, dump_with_code(cls)

    def __getitem__(self, version):
        sys.modules[MODULE], _, pickled = self.known[version]
        return cloudpickle.loads(pickled)


class Edited(Driven):
    def __init__(self, shipped_as, source, **options):
        self.source = dedent(source)
        versions = Versions(shipped_as)
        versions.add(b"", self.source)
        super().__init__(versions[b""], **options)
        self.versions = versions
        self.restore()

    def upgrade(self, *edits, **options):
        """Replace texts, carry the frames over as a leader does, and continue as a follower that has replayed that."""
        source = self.source
        for old, new in edits:
            assert old in source
            source = source.replace(old, new)
        running = self.machine.version
        version = b"v%d" % len(self.versions.known)
        self.versions.add(version, source)
        self.versions[running]
        arguments = pack((version,), CarryOver(running.decode() or "v0", **options)._asdict())
        before = self.machine.snapshot()
        moment = self.moment()
        if isinstance(outcome := self.machine.try_upgrade(arguments, moment), bytes):
            unpack(load(outcome)[0][0])
        for snapshot in before, None:
            unpack(self.machine.call(UPGRADE, arguments, moment))
            assert self.machine.digest() == outcome
            self.restore(snapshot)
        self.source = source

    @property
    def older_code(self):
        return task_status(self.machine).older_code


@pytest.fixture(params=["module", "decorated", "script"])
def deploy(request):
    actors = []

    def deploy(source, **options):
        actors.append(Edited(request.param, source, **options))
        return actors[-1]

    yield deploy
    for actor in actors:
        actor.machine.close()
    sys.modules.pop(MODULE, None)
