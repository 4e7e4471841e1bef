"""A cluster owns no actor on a mount that caches listings."""

import pytest

from rayrdma.framework.core.consensus.interface import CodeUnavailable
from rayrdma.framework.persistence.ownership import check_storage_is_shared
from rayrdma.framework.storage import mounts
from rayrdma.model.errors import EnvironmentProblem
from tests.framework.persistence.test_storing import begin, spec_of

REMEDY = r"caches listings, [^\n]*; mount .*shared disk with the option actimeo=0 on every node$"


@pytest.fixture
def shared(tmp_path):
    (tmp_path / "shared disk").mkdir()
    return tmp_path / "shared disk"


@pytest.fixture
def mount(tmp_path, shared, monkeypatch):
    def mount(kind, options):
        point = rf"{tmp_path}/shared\040disk"
        lines = "disk / ext4 rw", f"auto {point} autofs rw", f"host:/ {point} {kind} {options}", f"b {point}/b ext4 rw"
        (tmp_path / "mounts").write_text("".join(f"{line} 0 0\n" for line in lines))
        monkeypatch.setattr(mounts, "MOUNT_TABLE", tmp_path / "mounts")

    return mount


@pytest.mark.parametrize(
    ("kind", "options"), [("nfs", "rw,vers=3"), ("nfs4", "rw,acregmin=0,acregmax=0"), ("cifs", "rw,actimeo=1")]
)
def test_a_cached_mount_is_refused_before_anything_is_written(tmp_path, shared, mount, kind, options):
    mount(kind, options)
    (tmp_path / "link").symlink_to(shared)
    for path in shared / "actors", tmp_path / "link":
        with pytest.raises(EnvironmentProblem, match=REMEDY):
            begin(spec_of(path))
    assert not [*shared.iterdir()]
    for path in shared / "b", tmp_path / "shared disk 2":
        begin(spec_of(path))


@pytest.mark.parametrize(
    ("kind", "options"),
    [("nfs4", "rw,acregmin=0,acregmax=0,acdirmin=0,acdirmax=0"), ("nfs", "rw,sync,noac"), ("cifs", "rw,actimeo=0")],
)
def test_every_node_needs_an_uncached_mount(shared, mount, kind, options):
    mount(kind, options)
    check_storage_is_shared(storage := begin(spec_of(shared))[0].storage)
    mount(kind, "rw")
    with pytest.raises(CodeUnavailable, match=REMEDY):
        check_storage_is_shared(storage)


@pytest.mark.parametrize("kind", ["fuse.s3fs", "fuse.gcsfuse", "fuse.rclone", "fuse.sshfs", "fuse"])
def test_a_fuse_mount_is_refused(shared, mount, kind):
    mount(kind, "rw,user_id=0")
    with pytest.raises(EnvironmentProblem, match=rf"is on {kind}, [^\n]*; use the bucket's own URI"):
        begin(spec_of(shared))
    assert not [*shared.iterdir()]


@pytest.mark.parametrize("kind", ["fuse.fuse-overlayfs", "fuseblk"])
def test_a_local_disk_behind_fuse_is_accepted(shared, mount, kind):
    mount(kind, "rw,user_id=0")
    begin(spec_of(shared))
