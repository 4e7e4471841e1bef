"""The credentials of a URI open the bucket, and appear nowhere else."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from pyarrow.fs import FileInfo, FileType

from rayrdma.framework.earlier.snapshot_folder import SnapshotFolder
from rayrdma.framework.node.shared_credentials import hide_credentials, share_credentials
from rayrdma.framework.storage import bucket
from rayrdma.framework.storage.credentials import Credentials, keyring, split_credentials
from rayrdma.framework.storage.files import StorageProblem, open_storage_files
from rayrdma.framework.storage.operations import Epochs
from rayrdma.framework.storage.paths import actor_path_of, display_path, list_actor_paths, normalize_storage_path
from rayrdma.model.errors import RayrdmaError, UsageError
from tests.framework.storage.test_bucket_requests import SlowBucket

SECRET = "hunter2"


@pytest.fixture(autouse=True)
def empty_keyring(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setattr(keyring, "_known", {})
    monkeypatch.setattr(keyring, "fetch", lambda key: ())


@pytest.mark.parametrize(
    ("uri", "public", "opened"),
    [
        ("s3://key:hunter2@bucket/a?region=r", "s3://bucket/a?region=r", None),
        ("s3://key:hunter2%2F+@bucket/a%40b", "s3://bucket/a%40b", None),
        ("s3://key:a/hunter2@bucket/a", "s3://bucket/a", "s3://key:a%2Fhunter2@bucket/a"),
        ("s3://key:a@hunter2@bucket/a", "s3://bucket/a", "s3://key:a%40hunter2@bucket/a"),
        ("s3://bucket/a?region=r&secret_key=hunter2", "s3://bucket/a?region=r", None),
        ("abfs://box:hunter2@account/a", "abfs://box@account/a", None),
        ("abfs://box@account/a?enable_tls=true&se=2030&sig=hunter2", "abfs://box@account/a?enable_tls=true", None),
        ("gs://anonymous@bucket/a?scheme=http", "gs://anonymous@bucket/a?scheme=http", None),
        ("hdfs://host:8020/a@b", "hdfs://host:8020/a@b", None),
    ],
)
def test_credentials_are_split_off_and_added_again(uri: str, public: str, opened: str | None) -> None:
    assert normalize_storage_path(uri) == public
    assert keyring.preferred(public).add_to(public) == (opened or uri)
    assert SECRET not in actor_path_of(uri, "shop") + display_path(uri) + repr(split_credentials(uri))


@pytest.mark.parametrize("use", [list_actor_paths, open_storage_files, lambda path: SnapshotFolder(path, "log")])
@pytest.mark.parametrize("uri", ["nope://key:{}@bucket/a", "nope://key:a/{}@bucket/a", "nope://key:{}@a b/?token={}"])
def test_an_invalid_uri_is_refused_without_its_secret(use: Callable[[str], Any], uri: str) -> None:
    with pytest.raises(RayrdmaError, match="is not a usable storage path") as raised:
        use(uri.format(SECRET, SECRET))
    assert SECRET not in "".join(traceback.format_exception(raised.value))


def test_a_uri_that_went_through_path_is_refused_without_its_secret() -> None:
    with pytest.raises(RayrdmaError, match=r"^the storage path lacks a slash"):
        normalize_storage_path(Path(f"s3://key:{SECRET}@bucket/a"))


def test_a_rotated_key_replaces_one_that_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    valid, shared = {f"old:{SECRET}"}, []

    class Guarded(SlowBucket):
        def __init__(self, uri: str) -> None:
            super().__init__()
            self._user = split_credentials(uri)[1].user_info

        def get_file_info(self, selector: Any) -> list[Any]:
            if self._user not in valid:
                raise OSError(f"access denied for {self._user}")
            return super().get_file_info(selector)

    monkeypatch.setattr(bucket, "open_file_system", lambda uri: (Guarded(uri), "bucket/a"))
    monkeypatch.setattr(keyring, "fetch", lambda key: shared if key == "s3://bucket/a" else ())
    files = open_storage_files(actor_path_of(f"s3://old:{SECRET}@bucket/a", "shop"))
    assert files.execute(Epochs()) == []
    valid = {"new:secret"}
    with pytest.raises(StorageProblem, match=r"^storage at bucket/a failed: access denied for \*\*\*$") as raised:
        files.execute(Epochs())
    assert SECRET not in "".join(traceback.format_exception(raised.value))
    shared += Credentials("mistyped:key"), Credentials("new:secret")
    assert files.execute(Epochs()) == []
    assert keyring.preferred(actor_path_of("s3://bucket/a", "shop")) == Credentials("new:secret")


@pytest.mark.parametrize(
    "form",
    [
        "s3://me@corp.com:{}@b/f",
        "s3:///key:{}@b/f",
        "s3://key:{}/b/f",
        "s3:key:{}@b/f",
        "s3//key:{}@b/f",
        "s3://b/f&secret_key={}",
    ],
)
def test_a_malformed_uri_is_refused_without_its_secret(form):
    with pytest.raises(UsageError, match="seems to hold credentials") as refusal:
        actor_path_of(form.format("hunter2"), "shop")
    assert "hunter2" not in str(refusal.value)


@pytest.mark.parametrize(
    ("uri", "public"),
    [
        ("s3://key:7/hunter2@b/f", "s3://b/f"),
        ("s3://b/run:1@2", "s3://b/run:1@2"),
        ("hdfs://host:8020/user/a@b", "hdfs://host:8020/user/a@b"),
        ("hdfs://[::1]:8020/f", "hdfs://[::1]:8020/f"),
        ("file:///a:b@c", "file:///a:b@c"),
    ],
)
def test_colons_and_at_signs_are_told_apart(uri, public):
    assert actor_path_of(uri, "shop").rpartition("/")[0] == public


@pytest.fixture
def requested(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Replace the store with one that has only ``bucket``, for ``key:valid``. Return the paths that were requested."""
    paths: list[str] = []

    class Store:
        def __init__(self, uri: str) -> None:
            public, self._credentials = split_credentials(uri)
            self.path = public.partition("://")[2].partition("?")[0]

        def get_file_info(self, path: str) -> FileInfo:
            paths.append(path)
            if not path:
                return FileInfo(path, FileType.Directory)
            if path != "bucket":  # S3 reports this without checking the signature
                return FileInfo(path, FileType.NotFound)
            if self._credentials.user_info != "key:valid":
                raise OSError(f"access denied to {self.path}")
            return FileInfo(path, FileType.Directory)

    monkeypatch.setattr(bucket, "open_file_system", lambda uri: (store := Store(uri), store.path))
    return paths


@pytest.mark.parametrize(
    "use", [normalize_storage_path, list_actor_paths, open_storage_files, hide_credentials, share_credentials]
)
@pytest.mark.parametrize("secret", ["a@b/{}", "a@bucket/{}", "a@?{}", "a@b/c@d/{}", "a/b@c/{}", "a@b?token=c&{}"])
def test_a_secret_that_looks_like_a_path_is_refused_without_any_part_of_it(requested, use, secret):
    uri = f"s3://key:{secret.format(SECRET)}@bucket/f"
    with pytest.raises(UsageError, match=r"^the storage URI has credentials and a later @.* as %40$") as refusal:
        use(uri)
    assert refusal.value.__context__ is None
    assert SECRET not in f"{refusal.value} {requested} {keyring._known}"


@pytest.mark.parametrize(
    "uri",
    [
        *("s3://ke?y:{}@bucket/f", "s3://me@corp:12/{}@bucket/f", "s3://key%3A{}@bucket/f"),
        *("S3://key:12/{}@bucket/f", "s3a://key:12/{}@bucket/f", " s3://key:12/{}@bucket/f", "s3:/ke/y:{}@bucket/f"),
    ],
)
def test_malformed_credentials_are_refused_without_the_secret(requested, uri):
    with pytest.raises(UsageError) as refusal:
        normalize_storage_path(uri.format(SECRET))
    assert SECRET not in f"{refusal.value} {requested}"


def test_the_rest_of_a_secret_option_with_an_ampersand_is_secret():
    assert normalize_storage_path(f"s3://bucket/f?region=x&secret_key=a&{SECRET}") == "s3://bucket/f?region=x"


def test_such_a_secret_is_not_shown_after_it_went_through_path():
    with pytest.raises(UsageError, match=r"^the storage path lacks a slash"):
        normalize_storage_path(Path(f"s3://key:a@b/{SECRET}@bucket/f"))


def test_an_at_sign_in_the_path_works_once_the_bucket_has_accepted_the_credentials(requested):
    uri = "s3://key:valid@bucket/a@b"
    assert normalize_storage_path(uri) == hide_credentials(uri) == "s3://bucket/a@b"
    assert keyring.preferred("s3://bucket/a@b").add_to("s3://bucket/a@b") == uri
    assert requested == ["bucket"]


def test_an_encoded_at_sign_names_the_same_path():
    uris = [f"s3://key:a%40b@bucket/a{at}b?region=r" for at in ("@", "%40")]  # with a region, no request is made
    assert [bucket.open_file_system(uri)[1] for uri in uris] == ["bucket/a@b"] * 2
