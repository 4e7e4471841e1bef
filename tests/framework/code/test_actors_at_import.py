"""A module may get its actors when it is imported, although the actors' own processes import it too."""

import importlib
import sys
from collections import UserList

import pytest
import ray

import rayrdma
from rayrdma.model.errors import RayrdmaError
from rayrdma.testing import SimulatedCluster

MODULE = """
import dataclasses, ray, rayrdma
{setup}

@dataclasses.dataclass
class Total:
    value: int = 0

{step}
def size():
    return {size}

@rayrdma.step
async def total_seen_by_step():
    return await hits.read.remote()

@ray.remote(num_cpus=0)
def total_seen_by_task():
    return read_total()

@ray.remote(num_cpus=0)
def total_seen_through(handles):
    return handles[0].read()

def read_total():
    return ray.get(hits.read.remote())

def add_later():
    hits.add.remote()

def own_handle():
    return hits

def record(value):
    rayrdma.send(audit.update, dict(total=value))

def compare_with_other(handle):
    return handle == other, len({{handle, other}})

@rayrdma.replicated({options})
class Hits:
    def __init__(self):
        self.total = Total()

    def add(self):
        self.total.value += size()
        return self.total.value

    def read(self):
        return self.total.value

    def add_through_helper(self):
        add_later()
        self.handle = own_handle()

    def kept_handle(self):
        return self.handle

    def keeps_own_handle(self):
        return self.handle == own_handle()

    def knows(self, handle):
        return compare_with_other(handle)

    def report(self):
        record(self.total.value)
{workflows}

{get}

def defined_after_the_actor():
    pass
"""
WORKFLOWS = """
    async def ask_task(self):
        return await total_seen_through.remote([own_handle()])

    async def ask_workers(self):
        return [await total_seen_by_step(), await total_seen_by_task.remote()]
"""
PLAIN_MODULE = """
import ray, rayrdma

@rayrdma.replicated
class Hits:
    total = 0

    def add(self):
        self.total += 1
        return self.total

hits = Hits.options(name="hits", get_if_exists=True).remote()
assert ray.get(hits.add.remote()) == 1
"""
GET = 'hits = Hits.options(name="hits", get_if_exists=True).remote()'
READ_SETTING = 'Dict("settings")["size"]'
GET_OR_CREATE = """
try:
    hits = rayrdma.get_actor("hits")
except ValueError:
    hits = Hits.options(name="hits").remote()
"""


def write_module(folder, get=GET, size=1, setup="", options=""):
    step, workflows = ("", "") if options else ("@rayrdma.step", WORKFLOWS)  # a pool has neither
    source = MODULE.format(get=get, size=size, setup=setup, options=options, step=step, workflows=workflows)
    (folder / "webapp.py").write_text(source)


@pytest.fixture
def import_module(tmp_path, monkeypatch):
    def write_and_import(**parts):
        write_module(tmp_path, **parts)
        sys.modules.pop("webapp", None)
        importlib.invalidate_caches()
        return importlib.import_module("webapp")

    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield write_and_import
    sys.modules.pop("webapp", None)


@pytest.fixture
def cluster():
    with SimulatedCluster() as cluster:
        yield cluster


@pytest.mark.parametrize("get", [GET, GET_OR_CREATE], ids=["get_if_exists", "get_actor"])
@pytest.mark.parametrize("options", ["", "pool='web'"], ids=["stand-alone", "pooled"])
def test_the_actor_survives_a_failover_an_upgrade_and_a_restore(cluster, import_module, get, options):
    hits = import_module(get=get, options=options).hits
    assert hits.add() == 1
    cluster.kill_leader(hits)
    assert hits.add() == 2
    hits.upgrade(import_module(get=get, options=options, size=10).Hits)
    assert hits.add() == 12
    cluster.restart()
    assert rayrdma.get_actor("hits").add() == 22


@pytest.mark.parametrize("get", ["hits = Hits.remote()", 'hits = Hits.options(name="hits").remote()'])
def test_the_replicas_do_not_create_the_actor_again(cluster, import_module, get):
    assert import_module(get=get).hits.add() == 1


def test_steps_and_tasks_use_the_modules_handle(cluster, import_module):
    hits = import_module().hits
    hits.add()
    assert hits.ask_workers() == [1, 1]


@pytest.mark.parametrize("get", [GET, GET_OR_CREATE], ids=["get_if_exists", "get_actor"])
@pytest.mark.parametrize("options", ["", "pool='web'"], ids=["stand-alone", "pooled"])
def test_a_method_uses_and_keeps_the_modules_handles(cluster, import_module, get, options):
    webapp = import_module(get=get, options=options, setup='audit = rayrdma.Dict("audit")')
    webapp.hits.add_through_helper()
    cluster.advance(5)
    webapp.hits.report()
    cluster.restart()
    cluster.advance(5)
    assert webapp.audit["total"] == 1
    assert webapp.hits.kept_handle() == webapp.hits
    assert webapp.hits.kept_handle().add() == 2


@pytest.mark.parametrize("get", [GET, GET_OR_CREATE], ids=["get_if_exists", "get_actor"])
@pytest.mark.parametrize("options", ["", "pool='web'"], ids=["stand-alone", "pooled"])
def test_a_call_at_import_is_made_only_by_the_program(cluster, import_module, get, options):
    get += "\nhits.add.remote()"
    hits = import_module(get=get, options=options).hits
    assert ray.get(hits.read.remote()) == 1
    assert hits.add() == 2
    hits.upgrade(import_module(get=get, options=options, size=10).Hits)
    assert hits.read() == 3
    cluster.restart()
    assert hits.read() == 3


def test_an_unnamed_actor_is_not_created_again_for_a_task(cluster, import_module):
    hits = import_module(get="hits = Hits.remote()").hits
    for method in hits.add_through_helper, hits.ask_task:
        with pytest.raises(Exception, match="create it with a name"):
            method()


OPTIONAL = """
try:
    other = rayrdma.get_actor("other")
except ValueError:
    other = None
"""


@pytest.mark.parametrize("options", ["", "pool='web'"], ids=["stand-alone", "pooled"])
def test_an_actor_that_the_program_has_missed_is_absent_in_every_import(cluster, import_module, options):
    hits = import_module(setup=OPTIONAL, size="7 if other is None else 1", options=options).hits
    assert hits.add() == 7
    cluster.restart()
    assert hits.add() == 14


def test_only_the_program_takes_the_branch_that_creates_a_missing_actor(cluster, import_module):
    branch = "other = rayrdma.Counter('other')\n    other.add(100)"
    hits = import_module(setup=OPTIONAL.replace("other = None", branch)).hits
    cluster.kill_leader(hits)
    assert hits.add() == 1
    assert rayrdma.Counter("other").add(0) == 100


def test_a_method_may_hash_the_modules_handle_of_another_actor(cluster, import_module):
    other = rayrdma.replicated(UserList).options(name="other").remote()
    hits = import_module(setup=OPTIONAL).hits
    assert hits.knows(other) == (True, 1)


def test_a_module_may_create_an_unnamed_actor_of_another_module(cluster, import_module):
    setup = "import collections\nSIZE = rayrdma.replicated(collections.UserList).remote([7]).pop()"
    assert import_module(setup=setup, size="SIZE").hits.add() == 7


def test_a_kept_handle_equals_the_modules_in_a_restarted_replica(cluster, import_module):
    hits = import_module().hits
    hits.add_through_helper()
    cluster.restart()
    assert hits.keeps_own_handle()


@pytest.mark.parametrize(
    ("read", "options"),
    [('get_actor("settings").get("size")', ""), (READ_SETTING, ""), (READ_SETTING, "pool='web'")],
)
def test_a_module_may_wait_for_another_actor(cluster, import_module, read, options):
    rayrdma.Dict("settings")["size"] = 7
    assert import_module(setup=f"SIZE = rayrdma.{read}", size="SIZE", options=options).hits.add() == 7


@pytest.mark.parametrize("get", [GET, GET_OR_CREATE], ids=["get_if_exists", "get_actor"])
@pytest.mark.parametrize("options", ["", "pool='web'"], ids=["stand-alone", "pooled"])
@pytest.mark.parametrize("call", ["hits.read()", "ray.get(hits.read.remote())"])
def test_waiting_for_the_modules_own_actor_is_refused(cluster, import_module, get, options, call):
    with pytest.raises(RayrdmaError, match="move that call into a function"):
        import_module(get=f"{get}\n{call}", options=options).hits.add()


def test_an_actor_leaves_its_pool_if_its_module_waits_for_that_pool(cluster, import_module):
    rayrdma.Dict("settings")["size"] = 7
    hits = import_module(setup=f"SIZE = rayrdma.{READ_SETTING}", size="SIZE", options="pool='default'").hits
    assert hits.add() == 7
    assert not hits.status().pool


def test_a_module_may_wait_for_its_actor_if_the_class_needs_nothing_else_of_it(cluster, import_module, tmp_path):
    (tmp_path / "plain_webapp.py").write_text(PLAIN_MODULE)
    importlib.invalidate_caches()
    try:
        hits = importlib.import_module("plain_webapp").hits
        cluster.kill_leader(hits)
        assert hits.add() == 2
        cluster.restart()
        assert hits.add() == 3
    finally:
        sys.modules.pop("plain_webapp", None)
