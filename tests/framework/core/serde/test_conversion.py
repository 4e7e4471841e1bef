"""A migration must not leave a reference to the instance that it replaces, because writes through it would be lost."""

from types import SimpleNamespace

import pytest

from rayrdma.framework.core.serde.conversion import SerializedInstance

REFERENCES = {
    "bound method": lambda actor: {"add": actor.add},
    "parent": lambda actor: SimpleNamespace(parent=actor),
    "closure": lambda actor: lambda: actor.add(),
}


class Old:
    def __init__(self, refer):
        self.count, self.link = 3, refer(self)

    def add(self):
        self.count += 1


def migrated(refer, relinks):
    class New(Old):
        @classmethod
        def migrate(cls, old):
            new = cls(refer)
            new.count = old["count"]
            if not relinks:
                new.link = old["link"]
            return new

    serialized = SerializedInstance(Old(refer), New)
    assert serialized.rebuild().count == 3
    return serialized


@pytest.mark.parametrize("refer", REFERENCES.values(), ids=REFERENCES)
@pytest.mark.parametrize("relinks", [False, True])
def test_a_copied_reference_to_the_old_instance_is_detected(refer, relinks):
    assert migrated(refer, relinks).keeps_old_instance is not relinks


def test_another_instance_of_the_class_may_be_kept():
    assert not migrated(lambda actor: Old(id), relinks=False).keeps_old_instance
