"""An installed application is shipped with its actor. A library is not, wherever pip has put it."""

import subprocess
import sys
import zipfile

import pytest
from ray.util.queue import Empty, _QueueActor

import rayrdma
from rayrdma.framework.code.bundle import bundle_class
from rayrdma.testing import SimulatedCluster

APPLICATION = """
import enum
import shop_library

class Stage(enum.Enum):
    PAID = 1

class Orders:
    def mark(self, stage):
        return stage is Stage.PAID, stage, shop_library.Receipt()
"""
PROGRAM = """
import sys
sys.path.insert(0, sys.argv[1])
import rayrdma, shop_application, shop_library
from rayrdma.framework.code.bundle import bundle_class
from rayrdma.testing import SimulatedCluster

assert [*bundle_class(shop_application.Orders, {}).modules] == ["shop_application"]
with SimulatedCluster() as cluster:
    orders = rayrdma.replicated(shop_application.Orders).options(name="orders").remote()
    for _ in range(2):
        is_same, stage, receipt = orders.mark(shop_application.Stage.PAID)
        assert is_same and stage is shop_application.Stage.PAID and type(receipt) is shop_library.Receipt
        cluster.restart()
"""


def build_wheel(directory, name, source):
    files = {
        f"{name}/__init__.py": source,
        f"{name}-1.0.dist-info/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n",
        f"{name}-1.0.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[f"{name}-1.0.dist-info/RECORD"] = "".join(f"{path},,\n" for path in files)
    with zipfile.ZipFile(directory / f"{name}-1.0-py3-none-any.whl", "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)
    return wheel.filename


@pytest.mark.slow
@pytest.mark.parametrize("target", ["site-packages", "vendor"])
def test_the_classes_of_installed_wheels_keep_their_identity(tmp_path, target):
    sources = {"shop_application": APPLICATION, "shop_library": "class Receipt: ..."}
    wheels = [build_wheel(tmp_path, name, source) for name, source in sources.items()]
    install = "-m", "pip", "install", "--quiet", "--no-index", "--disable-pip-version-check", "--target"
    subprocess.run([sys.executable, *install, tmp_path / target, *wheels], check=True)
    subprocess.run([sys.executable, "-c", PROGRAM, tmp_path / target], check=True)


def test_a_class_of_ray_runs_without_a_copy_of_ray():
    assert bundle_class(_QueueActor, {}).modules == {}
    with SimulatedCluster() as cluster:
        queue = rayrdma.replicated(_QueueActor).remote(2)
        queue.put("job")
        cluster.kill_leader(queue)
        assert queue.get() == "job"
        with pytest.raises(Empty):
            queue.get(1)
