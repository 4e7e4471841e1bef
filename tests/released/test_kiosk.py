"""An actor whose module gets other actors at import replays as each release has run it."""

import pytest

import rayrdma

from .depot_files import files_of


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("release", ["8423f0c3", "8daa4824"])
def test_stored_commands_use_the_handles_that_their_module_got_at_import(on_ray, release, tmp_path):
    """The replay's subprocess connects to Ray for those handles, which a simulated one cannot."""
    for name, content in files_of(f"{release}/kiosk").items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    till, kiosk = (rayrdma.get_actor(name, storage_path=tmp_path / "storage") for name in ("till", "kiosk"))
    assert kiosk.all() == (["before", "after"], 1)
    for actor in kiosk, till:
        actor.stop(delete=True)
