"""Stored commands state their format, and those of earlier releases get theirs from one decoder."""

import ast
import pickle
from pathlib import Path

import msgspec
import pytest

import rayrdma
from rayrdma.framework.core.consensus.entries import Batch
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.lifecycle.replay import StoredBatch, read_stored_batch
from rayrdma.framework.earlier.formats import UNNUMBERED, command_format, snapshot_format
from rayrdma.framework.persistence import backups, records
from rayrdma.framework.persistence.pool_replay import read_stored_state
from rayrdma.framework.replica import journaler
from rayrdma.framework.storage.paths import actor_path_of
from rayrdma.model.regions import ENCODE
from rayrdma.version import FORMAT
from tests.released.depot_files import ARCHIVES, files_of, records_in

ROOT = Path(__file__).parents[4]


@pytest.mark.parametrize(("release", "expected"), [("5ff93e9", 3), ("b1d32aa9", 4), ("1556f0b7", 5), ("8423f0c3", 6)])
def test_the_batches_of_a_release_have_its_format(release, expected):
    if release == "5ff93e9":
        files = {str(path): path.read_bytes() for path in (ARCHIVES / release).rglob("*.batches")}
    else:
        files = files_of(f"{release}/upgrade")
    journals = [record for name in files if name.endswith(".batches") for record in records_in(files[name])]
    assert {read_stored_batch(data).format for _, _, batches in journals for data in batches} == {expected}


class PickledMoment:
    """Pickles as a `Moment` of a release that had only these fields."""

    def __init__(self, fields):
        self.fields = fields

    def __reduce__(self):
        return Moment, self.fields


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ((1, 2), 3),
        ((1, 2, (), False, bytes(16), 0, []), 4),
        ((1, 2, (), False, bytes(32), 0, []), 5),
        ((1, 2, (), False, bytes(33), 0, [], {}), 6),
        ((1, 2, (), False, bytes(16), 0, [], {}, FORMAT), FORMAT),
    ],
)
def test_a_command_in_a_snapshot_keeps_its_format(fields, expected):
    decoded = msgspec.msgpack.decode(ENCODE(("Moment", *fields)), type=Moment)
    assert decoded.format == expected
    assert pickle.loads(pickle.dumps(PickledMoment(fields))) == decoded
    assert msgspec.msgpack.decode(ENCODE(decoded))[-1] == expected


def test_the_number_overrules_the_old_signs():
    assert read_stored_batch(ENCODE(StoredBatch(ENCODE(Batch(1, 0, ())), format=FORMAT))).format == FORMAT
    assert [snapshot_format(*each) for each in [(UNNUMBERED, None), (UNNUMBERED, ()), (FORMAT, None)]] == [5, 6, FORMAT]


def store_a_call(path):
    rayrdma.replicated(list).options(name="rows", storage_path=str(path)).remote().append(1)


def test_new_storage_has_the_number(simulated_cluster, tmp_path):
    store_a_call(tmp_path)
    stored = read_stored_state(actor_path_of(str(tmp_path), "rows"))
    batches = [*map(read_stored_batch, stored.batches)]
    assert {each.format for each in batches} == {records.read_snapshot(stored.state).format} == {FORMAT}
    assert {command_format(UNNUMBERED, each.batch.key) for each in batches} == {6}  # as release 0.4.0 reads them


@pytest.mark.parametrize("writer", [journaler, records], ids=["batch", "snapshot"])
def test_a_later_format_is_refused_in_one_line(simulated_cluster, tmp_path, monkeypatch, writer):
    with monkeypatch.context() as later_release:
        later_release.setattr(writer, "FORMAT", FORMAT + 1)
        later_release.setattr("rayrdma.framework.earlier.formats.FORMAT", FORMAT + 1)
        store_a_call(tmp_path)
    simulated_cluster.restart()
    with pytest.raises(rayrdma.EnvironmentProblem, match=f"stored in format {FORMAT + 1}, .* install") as refusal:
        rayrdma.get_actor("rows", storage_path=str(tmp_path))
    assert "\n" not in str(refusal.value)


def test_a_later_pool_is_named_and_does_not_hide_the_members_of_others(simulated_cluster, tmp_path, monkeypatch):
    def create(name, pool):
        rayrdma.replicated(list).options(name=name, pool=pool, storage_path=str(tmp_path)).remote().append(1)

    with monkeypatch.context() as later_release:
        create("member", "present")
        later_release.setattr(records, "FORMAT", FORMAT + 1)
        later_release.setattr("rayrdma.framework.earlier.formats.FORMAT", FORMAT + 1)
        create("other", "later")
    simulated_cluster.restart()
    assert backups._pooled_backup(str(tmp_path), "member", None).snapshot.format == FORMAT
    with pytest.raises(rayrdma.EnvironmentProblem, match=r"pool-later.* stored in format"):
        store_a_call(tmp_path)  # that pool may have this name


def test_each_new_moment_states_its_format():
    """Otherwise its key would pass for a sign, and a new command would run under the rules of a release."""
    texts = [path.read_text() for path in (ROOT / "rayrdma/framework").rglob("*.py")]
    nodes = [node for text in texts if "Moment(" in text for node in ast.walk(ast.parse(text))]
    calls = [ast.unparse(node) for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) == "Moment"]
    assert calls
    assert [call for call in calls if "format=" not in call] == []
