"""The frames that 1556f0b7 stored name their code by a hash. If that differs, the actor opens without them."""

import pytest

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.core.coroutines.frames import code_index


@pytest.mark.python311
def test_frames_of_another_asyncio_are_refused_and_can_be_dropped(unpack, monkeypatch, caplog):
    find = code_index.code_in_module

    def find_unless_changed(module, name, expected_hash):
        return None if name in ("wait_for", "TaskGroup.__aexit__", "Event.wait") else find(module, name, expected_hash)

    storage = unpack("1556f0b7/frames", "storage")
    monkeypatch.setattr(code_index, "code_in_module", find_unless_changed)
    with pytest.raises(rayrdma.EnvironmentProblem, match="`rayrdma drop-coroutines bakery`"):
        rayrdma.get_actor("bakery")
    assert main(["drop-coroutines", "bakery", "--storage-path", str(storage)]) == 0
    assert "dropped a call of Bakery.order (2 times)" in caplog.text
    bakery = rayrdma.get_actor("bakery")
    assert bakery.all()[:6] == [
        *("call before starts", "task before starts", "before watches"),
        *("call after starts", "task after starts", "after watches"),
    ]
    bakery.open()
    bakery.order("next")  # it needs the lock that a dropped call has held
    assert bakery.all()[-2:] == ["next gets 2 bun", "next ends"]
