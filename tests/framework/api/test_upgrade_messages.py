"""An upgrade is refused if a waiting message, timer or callback would fail under the new version."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

KINDS = """
import dataclasses, enum

class Way(enum.Enum):
    MAIL = "mail"
    FAX = "fax"

@dataclasses.dataclass
class Note:
    way: Way
"""
SHOP = """
import functools
import rayrdma
from kinds import Note, Way

class Shop:
    def __init__(self):
        self.sent = []

    def order(self, how):
        note = Note(Way.FAX)
        if how == "timer":
            rayrdma.send(self.remind, note, 0, after=9)
        elif how == "due":
            rayrdma.send(self.remind, note, 0)
        elif how == "callback":
            rayrdma.send(self.told, then=functools.partial(self.remind, note), after=9)
        else:
            rayrdma.send(self.write, then=self.got)

    def write(self):
        return Note(Way.FAX)

    def got(self, note): self.remind(note, 0)

    def remind(self, note, extra): self.sent.append(type(note) is Note and note.way is Way.FAX)

    def told(self):
        return self.sent
"""
CHANGES = {
    "compatible": ("    way: Way\n", "    way: Way\n    urgent: bool = False\n"),
    "module": ("kinds", "models"),
    "class": ("Note", "Letter"),
    "member": ('FAX = "fax"', 'FAX = "telefax"'),
    "value": ('MAIL = "mail"\n    FAX = "fax"', 'MAIL = "fax"\n    FAX = "mail"'),
    "default": ("    way: Way\n", "    way: Way\n    tags: list = dataclasses.field(default_factory=list)\n"),
    "field": ("    way: Way\n", "    way: Way\n    tags: list\n"),
    "signature": ("self, note", "self, tone, note"),
    "method": ("def (remind|got)", r"def new_\1"),
}
REASONS = {
    "module": "No module named 'kinds'",
    "class": "attribute 'Note'",
    "member": "'fax' is not a valid Way",
    "value": "its Way.FAX would become MAIL",
    "field": "Note.tags is a new field",
    "signature": "do not fit the new signature",
    "method": "no such method",
}
WAYS = "timer", "due", "callback", "answer", "unsettled answer"
PROGRAM = """
import importlib, json, re, sys
from pathlib import Path

import cloudpickle
from rayrdma.framework.code.bundle import bundle_class
from rayrdma.framework.code.importer import BundleImporter, make_class_loader, make_pool_class_loader
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.framework.core.consensus.interface import UPGRADE
from rayrdma.framework.core.pools.member_record import PooledClass
from tests.framework.outbox import OutboxHarness
from tests.framework.api.test_upgrade_messages import CHANGES, KINDS, SHOP, WAYS
from tests.framework.core import pool_members

as_script = sys.argv[1] == "script"
if sys.argv[1] == "released":  # its messages hold a module's members by value
    from rayrdma.framework.earlier import rules
    rules.PICKLES_BY_NAME.since = 1000

def deployed(name, old="$^", new=""):
    kinds, shop = (re.sub(old, new, text) for text in (KINDS, SHOP))
    if as_script:
        namespace = {"__name__": "__main__"}
        exec(kinds + re.sub("from .* import .*", "", shop), namespace)
        return bundle_class(namespace["Shop"], {})
    Path(name).mkdir()
    Path(name, re.sub(old, new, "kinds") + ".py").write_text(kinds)
    Path(name, "shop.py").write_text(shop)
    sys.path.insert(0, name)
    code = bundle_class(importlib.import_module("shop").Shop, {})
    for module in "shop", "kinds", "models":
        sys.modules.pop(module, None)
    del sys.path[0]
    return code

def as_pooled(code):
    return ENCODE(PooledClass(ENCODE(code), code.version, {}))

first, codes = deployed("first"), {name: deployed(name, *change) for name, change in CHANGES.items()}
modules = BundleImporter()
pool_members.pooled = lambda kind, ready_made: as_pooled(first)
for name, code in codes.items():
    for way in WAYS:
        for pooled in False, True:
            load = make_pool_class_loader(modules) if pooled else make_class_loader(modules, first)
            kind = load(ENCODE(first), True) if pooled else load(b"")
            box = OutboxHarness(kind(), pooled, load=load)
            box.call("order", way)
            if "answer" in way:
                receipts = box.receive(box.collect())
            if way == "answer":
                box.collect(receipts=receipts)
            try:
                refusal = box.call(UPGRADE, as_pooled(code) if pooled else ENCODE(code))
            except UsageError as error:
                refusal = str(error)
            box.deliver(9)
            print(json.dumps([name, way, refusal, box.call("told")]))
            if refusal:
                box.call(UPGRADE, as_pooled(code) if pooled else ENCODE(code))
"""


@pytest.mark.sampled
@pytest.mark.parametrize("source", ["modules", "script", "released"])
def test_an_upgrade_is_refused_or_the_message_works(tmp_path, source):
    (tmp_path / "program.py").write_text(PROGRAM)
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[3])}
    lines = subprocess.check_output([sys.executable, "-B", "program.py", source], cwd=tmp_path, env=environment)
    results = [*map(json.loads, lines.splitlines())]
    assert len(results) == 2 * len(CHANGES) * len(WAYS)
    for name, way, refusal, delivered in results:
        if source == "script" and name in ("module", "class"):  # the message contains its class, and still loads
            assert (refusal, len(delivered)) == (None, 1), (name, way)
            continue
        assert delivered == [True], (name, way, refusal)
        if name in ("compatible", "default") or (name in ("member", "value") and source != "released"):
            assert refusal is None
        else:
            assert REASONS[name] in str(refusal), (name, way)
            assert re.fullmatch(
                r"nothing was upgraded: a message for Shop\.(remind|got) is still pending, .* first", refusal
            )
