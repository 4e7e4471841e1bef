"""Invalid storage paths, names and options are rejected."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

import rayrdma
from rayrdma.framework.core.consensus.interface import CodeUnavailable
from rayrdma.framework.persistence.ownership import (
    begin_epoch,
    check_storage_is_shared,
)
from rayrdma.framework.persistence.records import similar_stored_names
from rayrdma.framework.storage.paths import actor_path_of
from rayrdma.model.errors import EnvironmentProblem, UsageError
from tests.framework.persistence.test_storing import begin, spec_of
from tests.framework.shop import Shop


@pytest.mark.live
def test_who_makes_an_object_hears_in_one_line_why_it_can_not_be_stored(
    on_ray: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / ("x" * 256)
    monkeypatch.setenv("RAYRDMA_STORAGE_PATH", str(folder))
    with pytest.raises(EnvironmentProblem, match=f"^storage at {folder}.* failed: File name too long$"):
        rayrdma.Counter("refused")


def test_a_file_in_place_of_the_storage_is_refused_before_a_ray_is_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").touch()
    monkeypatch.setenv("RAYRDMA_STORAGE_PATH", str(tmp_path / "file" / "objects"))
    for make in (rayrdma.Counter, rayrdma.Group):
        with pytest.raises(UsageError, match=f"^{tmp_path}/file is a file; set storage_path to a directory, or a"):
            make("refused")


@pytest.mark.parametrize(
    ("path", "told"),
    [(Path("s3://bucket/a"), "^s3:/bucket/a lacks a slash"), ("~nobody-here/a", "an unknown home directory")],
)
def test_what_only_looks_like_a_folder_is_refused(path: Path | str, told: str) -> None:
    with pytest.raises(UsageError, match=told):
        actor_path_of(path, "shop")


def test_a_machine_that_has_another_folder_there_begins_nothing(tmp_path: Path) -> None:
    """Otherwise the actor could fail over to a node that cannot read its files."""
    storage = begin(spec_of(tmp_path / "here"))[0].storage
    assert storage is not None
    check_storage_is_shared(storage)
    there = replace(storage, place=actor_path_of(tmp_path / "there", "shop"))
    with pytest.raises(
        CodeUnavailable, match=r"cannot run a replica: 'shop' is not in .*/there/shop-\w+ on this node; "
    ):
        check_storage_is_shared(there)
    with pytest.raises(EnvironmentProblem, match=r"^'shop' is not in .* on this node; use a storage_path that all "):
        begin_epoch(spec_of(tmp_path / "there"), there, again=True)
    assert not (tmp_path / "there").exists()


def test_a_path_that_depends_on_the_process_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAYRDMA_STORAGE_PATH", "objects")
    with pytest.raises(UsageError, match=r"^RAYRDMA_STORAGE_PATH=objects is relative to .*; use an absolute path"):
        rayrdma.Counter("refused")


def test_a_similar_name_is_found_in_a_bucket_as_in_a_folder(tmp_path: Path) -> None:
    begin(spec_of(tmp_path))
    for path in (str(tmp_path), tmp_path.as_uri()):
        assert [similar_stored_names(actor_path_of(path, name)) for name in ("sh/op", "cart")] == [["shop"], []]


def test_names_that_differ_only_in_case_have_different_places() -> None:
    assert actor_path_of("/a", "Shop").lower() != actor_path_of("/a", "shop").lower()
    assert actor_path_of("s3://bucket/a/", "a/b\n").startswith("s3://bucket/a/a-b--")


READY_MADE = (
    *(rayrdma.Agreement, rayrdma.Counter, rayrdma.Dict, rayrdma.Queue),
    *(rayrdma.Election, rayrdma.Lock, rayrdma.Semaphore, partial(rayrdma.Barrier, 2)),
)


@pytest.mark.parametrize("make", [rayrdma.replicated(storage_path="/tmp")(Shop).remote, *READY_MADE])
def test_who_is_to_be_found_again_needs_a_name(make: Callable[..., object]) -> None:
    with pytest.raises(UsageError, match="a stored actor needs a name"):
        make(**{"storage_path": "/tmp"} if make in READY_MADE else {})


@pytest.mark.parametrize("wrong", [{"flush_seconds": -1}, {"keep": "a day"}])
def test_what_is_no_time_is_refused(wrong: dict[str, object]) -> None:
    for tell in (rayrdma.replicated, partial(rayrdma.replicated(Shop).options, name="shop"), partial(rayrdma.init, "")):
        with pytest.raises(UsageError, match=" must be a non-negative number of seconds, not "):
            tell(**wrong)
