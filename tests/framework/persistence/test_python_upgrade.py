"""What one Python has stored works under a later one. ``make test-versions`` provides the two."""

import os
import subprocess
import sys

import pytest

from tests.versions import OTHER_PYTHON, ROOT

pytestmark = [pytest.mark.versions, pytest.mark.slow]

DIGESTS = """
import argparse, array, asyncio, collections, datetime, decimal, fractions, functools, http, io, ipaddress, pathlib
import queue, random, re, string, threading, types, urllib.parse, uuid
from rayrdma.framework.core.serde.digest import digest
for source in [
    "pathlib.Path('/a/b')", "pathlib.Path('a') / 'b/c'", "pathlib.PurePath()", "pathlib.PureWindowsPath('c:/a')",
    "asyncio.Queue(2)", "asyncio.LifoQueue()", "queue.Queue()", "queue.PriorityQueue()", "asyncio.Lock()",
    "asyncio.Event()", "asyncio.Condition()", "asyncio.Semaphore(2)", "asyncio.Barrier(2)", "threading.Event()",
    "threading.Semaphore()", "collections.deque([1], 2)", "collections.OrderedDict(a=1)", "collections.Counter('aab')",
    "collections.defaultdict(list, a=[1])", "collections.ChainMap({1: 2})", "array.array('d', [1])", "bytearray(b'a')",
    "datetime.datetime(2020, 1, 2, tzinfo=datetime.UTC)", "datetime.timedelta(1)", "decimal.Decimal('1.5')",
    "fractions.Fraction(1, 3)", "functools.partial(len, 'a')", "http.HTTPStatus.OK", "io.BytesIO(b'a')", "range(3)",
    "ipaddress.ip_address('192.0.2.1')", "random.Random(1)", "re.compile('a')", "string.Template('$a')",
    "types.SimpleNamespace(a=1)", "urllib.parse.urlparse('a://b')", "uuid.UUID(int=1)", "argparse.Namespace(a=1)",
    "KeyError('a')",
]:
    print(source, digest([eval(source)]))
"""
MODULE = """
import asyncio, pathlib, queue
import rayrdma

@rayrdma.replicated
class Jobs:
    def __init__(self):
        self.for_tasks, self.for_threads, self.paths = asyncio.Queue(), queue.Queue(), []

    async def put(self, job):
        await self.for_tasks.put(job)
        self.for_threads.put(job)
        self.paths.append(pathlib.Path("/jobs") / job)
        self.spare = asyncio.Queue(), queue.Queue()
        return self.for_tasks.qsize(), self.for_threads.qsize(), [path.name for path in self.paths]
"""
STORE = """
import shutil
import ray, shop
ray.init("local", num_cpus=2, include_dashboard=False)
jobs = shop.Jobs.options(name="jobs", storage_path="running").remote()
jobs.put("a"), jobs.put("b")
shutil.copytree("running", "stored")  # before a snapshot covers the calls, so that the restore has to verify them
jobs.stop(delete=True)
"""
RESTORE = """
import ray, rayrdma
ray.init()
jobs = rayrdma.get_actor("jobs", storage_path="stored", take_over=True)
print(jobs.put("c"))
jobs.stop(delete=True)
"""


@pytest.fixture
def other_python():
    """The Python that stores the data. Only ``make test-versions`` provides another one than this."""
    return os.environ.get(OTHER_PYTHON, sys.executable)


def run(python, program, directory=ROOT):
    return subprocess.run([python, "-c", program], cwd=directory, check=True, stdout=subprocess.PIPE, text=True).stdout


def test_values_of_the_standard_library_have_the_same_digests(other_python):
    assert run(sys.executable, DIGESTS).splitlines() == run(other_python, DIGESTS).splitlines()


@pytest.mark.live
def test_an_actor_with_queues_and_paths_is_restored(on_ray, other_python, tmp_path):
    (tmp_path / "shop.py").write_text(MODULE)
    run(other_python, STORE, tmp_path)
    assert run(sys.executable, RESTORE, tmp_path).splitlines()[-1] == "(3, 3, ['a', 'b', 'c'])"
