"""A restore that cannot read the stored retention time deletes no history."""

from dataclasses import replace

import msgspec
import pytest

from rayrdma.framework.persistence.pool_replay import DEFAULT_SETTINGS
from tests.framework.persistence.test_storing import begin, sell, spec_of


@pytest.mark.slow
def test_a_damaged_claim_file_does_not_end_the_retention(tmp_path, caplog):
    def restore(keep):
        spec, settings = spec_of(tmp_path), msgspec.structs.replace(DEFAULT_SETTINGS, keep=keep)
        return begin(replace(spec, storage=replace(spec.storage, settings=settings, keep=keep or 0.0)))[0]

    def epochs_with_snapshots():
        return {path.parent.name for path in tmp_path.rglob("*.snapshot*")}

    for _ in range(3):
        sell(restore(keep=3600.0), 1)
    history = epochs_with_snapshots()
    max(tmp_path.rglob("claim-*")).write_bytes(b"damaged")
    restore(keep=None)
    assert history < epochs_with_snapshots()
    assert "deletes none of its history; pass keep=" in caplog.text
