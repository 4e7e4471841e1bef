"""The first use of a public name loads it through a library, which is no effect of the method that uses it."""

import rayrdma
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.determinism.install import installed
from rayrdma.framework.watch.hook import ProfileHook


def test_the_first_use_of_a_public_name_is_no_effect(monkeypatch):
    monkeypatch.delattr(rayrdma, "majority")
    watch = ProfileHook(execution := Execution())
    with installed():
        watch.run(object, lambda: rayrdma.majority, (), {})
    assert "majority" in vars(rayrdma)
    assert not watch.undo_changes()
    assert not execution.effect
