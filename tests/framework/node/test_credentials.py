"""A storage URI with a secret, against an S3 server: the secret opens the bucket, and is seen nowhere."""

from __future__ import annotations

import pickle
import shutil
import stat
from pathlib import Path
from typing import Any

import cloudpickle
import pytest
import ray
from pyarrow import fs

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.directory.namespaces import running_actor_names
from rayrdma.framework.storage.credentials import keyring
from rayrdma.framework.storage.files import open_storage_files
from rayrdma.framework.storage.operations import Get, Put
from rayrdma.framework.storage.paths import normalize_storage_path
from rayrdma.model.errors import UsageError
from tests.framework.persistence.test_bucket import USER, Server, server  # noqa: F401 - a fixture
from tests.framework.persistence.test_storing import Shop, begin, lose, spec_of
from tests.leftovers import wait_for

SECRET, ROTATED = USER["MINIO_ROOT_PASSWORD"], "rotated-key"


class Sender:
    def order(self, shop: Any) -> None:
        self.shop = shop
        rayrdma.send(shop.sell, 1)
        rayrdma.send(shop.sell, 1, after=3_600)


def stored_bytes(uri: str) -> bytes:
    files, path = fs.FileSystem.from_uri(uri)
    content = b""
    for info in files.get_file_info(fs.FileSelector(path, recursive=True)):
        if info.is_file:
            with files.open_input_stream(info.path) as stream:
                content += info.path.encode() + stream.read()
    return content


@pytest.mark.live
@pytest.mark.skipif(not shutil.which("minio"), reason="needs minio, an S3 server")
@pytest.mark.slow
def test_a_secret_is_seen_nowhere_and_can_be_rotated(
    on_ray: str,
    server: Server,  # noqa: F811
    tmp_path_factory: pytest.TempPathFactory,
    capfd: pytest.CaptureFixture[str],
    caplog: pytest.LogCaptureFixture,
) -> None:
    def pooled(kind: type, uri: str) -> Any:
        return rayrdma.replicated(storage_path=uri, pool="shops")(kind)

    shop = pooled(Shop, server.uri).options(name="shop").remote()
    sender = pooled(Sender, server.uri).options(name="sender").remote()
    sender.order(shop)
    wait_for(lambda: shop.sell(0) == 1, "the message")
    backup = tmp_path_factory.mktemp("backups") / "sender.backup"
    assert main(["backup", "sender", str(backup), "--storage-path", server.uri]) == 0
    assert main(["ls", server.uri]) == 0
    status = shop.status()
    seen = [stored_bytes(server.uri), backup.read_bytes(), cloudpickle.dumps(shop), repr(status).encode()]

    server.kill()
    server.start(ROTATED)
    rotated = server.uri.replace(SECRET, ROTATED)
    assert rayrdma.get_actor("shop", storage_path=rotated).sell(1) == 2, "the running replicas switch to the new key"
    assert pooled(Shop, rotated).options(name="other").remote().status().pool == status.pool

    lose(status.pool, status.leader.pid)
    assert ray.get(ray.remote(num_cpus=0)(lambda handle: handle.sell(1)).remote(shop)) == 3, "a handle is enough"
    seen.append("".join([*capfd.readouterr(), caplog.text]).encode())
    assert [index for index, data in enumerate(seen) if SECRET.encode() in data or ROTATED.encode() in data] == []
    for name in "sender", "shop", "other":
        rayrdma.get_actor(name, storage_path=rotated).stop(delete=True)
    wait_for(lambda: not running_actor_names(), "the pool to end")


def test_a_pickled_class_has_no_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    """The methods of a script's class may refer to it, and then it is pickled into every snapshot."""
    monkeypatch.setattr(keyring, "_known", {})
    uri = f"s3://key:{SECRET}@bucket/a"
    for kind in rayrdma.replicated(storage_path=uri)(Shop), rayrdma.replicated(Shop).options(storage_path=uri):
        assert SECRET.encode() not in (data := cloudpickle.dumps(kind))
        assert pickle.loads(data)._storage_path == "s3://bucket/a"


def test_backups_and_stored_files_are_for_their_owner_only(tmp_path: Path) -> None:
    begin(spec_of(tmp_path / "storage"))
    assert main(["backup", "shop", str(tmp_path / "shop.backup"), "--storage-path", str(tmp_path / "storage")]) == 0
    modes = {(path.is_dir(), stat.S_IMODE(path.stat().st_mode)) for path in tmp_path.rglob("*")}
    assert modes == {(True, 0o700), (False, 0o600)}


@pytest.mark.live
@pytest.mark.skipif(not shutil.which("minio"), reason="needs minio, an S3 server")
def test_the_bucket_decides_whether_a_later_at_sign_belongs_to_the_path(server: Server) -> None:  # noqa: F811
    open_storage_files(normalize_storage_path(server.uri.replace("/shops", "/a@b"))).execute(Put("file", b"data"))
    assert open_storage_files(normalize_storage_path(server.uri.replace("/shops", "/a%40b"))).execute(Get("file")) == [
        b"data"
    ]
    for secret in "a@objects/hunter2", "a@missing/hunter2", "a@b/hunter2":
        with pytest.raises(UsageError, match="has credentials and a later @") as refusal:
            normalize_storage_path(server.uri.replace(SECRET, secret))
        assert "hunter2" not in str(refusal.value)
