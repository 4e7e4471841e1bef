"""Whatever falls back to an older snapshot says so."""

from pathlib import Path

import pytest

from rayrdma.framework.persistence import backups
from rayrdma.framework.storage.file_names import snapshot_name
from tests.framework.persistence.test_storing import begin, sell, spec_of


@pytest.mark.slow
def test_a_listing_a_backup_and_a_restore_warn_of_a_damaged_snapshot(tmp_path, caplog):
    spec, _ = begin(spec_of(tmp_path))
    sell(spec, 3, 4)
    Path(spec.storage.place, snapshot_name(1, 2)).write_bytes(b"damaged")
    assert [each.trouble for each in backups.list_stored_actors(str(tmp_path), check=True)] == [""]
    backups.back_up(str(tmp_path), "shop", tmp_path / "backup")
    assert begin(spec_of(tmp_path))[1] == 7
    assert caplog.text.count(f"in {spec.storage.place}, the snapshot {snapshot_name(1, 2)} is damaged; an older") == 3
