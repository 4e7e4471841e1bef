"""`rayrdma ls`, `backup` and `restore`."""

from __future__ import annotations

from datetime import datetime, timedelta
from pathlib import Path

import pytest

from tests.cli.command import Command
from tests.framework.persistence.test_storing import begin, sell, spec_of


@pytest.fixture
def storage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("RAYRDMA_STORAGE_PATH", str(tmp_path / "objects"))
    return tmp_path / "objects"


@pytest.mark.slow
def test_a_backup_brings_an_object_back(rayrdma: Command, storage: Path) -> None:
    rayrdma.fails(64, [f"the storage path {storage} does not exist"], "ls")
    storage.mkdir()
    assert rayrdma("ls").output == f"no actor is stored in {storage}\n"
    sell(begin(spec_of(storage))[0], 3, 4)
    assert rayrdma("ls", "--json").json == [{"name": "shop", "kind": "Shop", "seen": 0.0, "host": "", "trouble": ""}]
    then = datetime.now() + timedelta(hours=1.5)
    for number, options in enumerate([(), ("--at", then.isoformat())]):
        assert rayrdma("backup", "shop", f"shop-{number}", *options).code == 0
    rayrdma.fails(64, ["shop-0 already exists", "--force"], "backup", "shop", "shop-0", "--at", "2020-01-01")
    assert rayrdma("backup", "shop", "shop-0", "--force").code == 0
    rayrdma.fails(64, ["'shop' is already stored in", "--replace"], "restore", "shop-0", "shop")
    assert rayrdma("restore", "shop-0", "cart").code == 0
    assert "cart" in rayrdma("ls").output
    for file in storage.glob("shop-*/*/*.snapshot"):
        file.write_bytes(b"damaged")
    rayrdma.fails(69, ["all snapshots of epoch 1 are damaged", "--at"], "backup", "shop", "shop-2")
    damaged = {"name": "shop", "kind": "Shop", "trouble": "all snapshots of epoch 1 are damaged"}
    assert damaged.items() <= rayrdma("ls", "--json").json[1].items()
    for number, sold in enumerate((7, 3)):
        assert rayrdma("restore", f"shop-{number}", "shop", "--replace").code == 0
        assert begin(spec_of(storage))[1] == sold


@pytest.mark.slow
def test_what_can_not_be_had_is_named(rayrdma: Command, storage: Path, tmp_path: Path) -> None:
    begin(spec_of(storage))
    (tmp_path / "empty").touch()
    rayrdma.fails(64, ["there is no actor 'cart'", "stored actors: shop"], "backup", "cart", "cart")
    rayrdma.fails(64, ["--at noon is not a valid time"], "backup", "shop", "shop", "--at", "noon")
    rayrdma.fails(64, ["'shop' did not exist at that time"], "backup", "shop", "shop", "--at", "2020-01-01")
    rayrdma.fails(74, ["cannot write empty/shop: the directory", "does not exist"], "backup", "shop", "empty/shop")
    rayrdma.fails(74, ["cannot write objects: it is not a regular file"], "backup", "shop", "objects", "--force")
    rayrdma.fails(69, ["empty is not an intact backup"], "restore", "empty", "cart")
    rayrdma.fails(64, ["empty is a file; set storage_path to a directory"], "ls", "empty/objects")
    next(storage.glob("shop-*/*/claim-*")).write_bytes(b"damaged")
    assert "the actor's claim file is damaged" in " ".join(rayrdma("ls").output.split())


NAMES = ["Shop", "a/b", "a-b", "a\nb", "a\0b", "x" * 300, "..", "-a", "50%", "caf\u00e9", "cafe\u0301"]


@pytest.mark.slow
def test_each_name_is_that_of_one_object(rayrdma: Command, storage: Path) -> None:
    sell(begin(spec_of(storage))[0], 3)
    assert rayrdma("backup", "shop", "shop").code == 0
    rayrdma.fails(64, ["the name is empty"], "restore", "shop", "")
    for name in NAMES:
        assert rayrdma("restore", "shop", "--", name).code == 0
    assert sorted(stored["name"] for stored in rayrdma("ls", "--json").json) == sorted([*NAMES, "shop"])
    assert "'a\\nb'" in rayrdma("ls").output


def test_a_folder_that_was_renamed_is_named(rayrdma: Command, storage: Path) -> None:
    begin(spec_of(storage))
    (folder,) = storage.iterdir()
    folder.rename(storage / "shop-old")
    (storage / "file").touch()
    (renamed,) = rayrdma("ls", "--json").json
    assert (renamed["name"], renamed["trouble"]) == (
        "shop-old",
        f"'shop' cannot be found under this directory name; rename it to {folder.name}",
    )
