"""The fixture that gives a simulated cluster the files that a release has written."""

import platform
from contextlib import suppress

import pytest

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.storage import folder
from tests.suites.definitions import PYTHON311

from .depot_files import files_of


def pytest_runtest_setup(item):
    if item.get_closest_marker("python311") and platform.python_version() != PYTHON311:
        pytest.skip(f"needs Python {PYTHON311}, which stored the files; make test-released sets that up")


def write_to_simulated_disk(path, content):
    """Write a file through the `os` of `Folder`, which a simulation replaces. There is no public way to do that."""
    os = folder.os
    for directory in reversed(path.parents[:-1]):
        with suppress(FileExistsError):
            os.mkdir(directory, 0o777)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT)
    offset = 0
    while offset < len(content):
        offset += os.pwrite(descriptor, memoryview(content)[offset:], offset)
    os.close(descriptor)


@pytest.fixture
def unpack(simulated_cluster, tmp_path):
    """Return a function that fills the simulated cluster's storage from one form of a scenario."""
    storage = tmp_path / "storage"

    def fill(scenario, form):
        files = {tmp_path / name: content for name, content in files_of(scenario).items() if name.startswith(form)}
        for path, content in files.items():
            write_to_simulated_disk(path, content)
        if form == "backups":
            (tmp_path / "backups").mkdir()
            for path in files:
                path.touch()  # the command line checks on the real disk that its argument exists
                # A pooled actor's own backup gets another name, because its pool's backup has the actor too.
                name = "copy" if path.stem == "pooled-shelf" else path.stem
                assert main(["restore", str(path), name, "--storage-path", str(storage)]) == 0
        rayrdma.init(storage_path=storage)
        return storage

    return fill
