"""Tasks and created actors run the modules of the version that has called them (rule D2), in the simulator."""

import ctypes
import importlib
import shutil
import sys
from pathlib import Path

import msgspec
import pytest
import ray

import rayrdma
from rayrdma.framework.api import upgrade
from rayrdma.framework.code import masked_files
from rayrdma.framework.code.bundle import NO_CODE, bundle_class
from rayrdma.framework.code.relative_paths import stale_relative_path
from rayrdma.framework.core.state_machine.earlier_code import JOB_CODE
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outbox_records import OutsideCall, Receiver, Settlement
from rayrdma.framework.directory.recovery import restore_all
from rayrdma.framework.hosting import creation
from rayrdma.framework.replica.missing_environment import find_missing
from rayrdma.framework.spec.job_environment import NO_ENVIRONMENT, JobEnvironment
from rayrdma.framework.storage.paths import storage_path_of
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.testing import SimulatedCluster
from tests.framework.outside.releases import write_release


def unload():
    for name in [name for name in sys.modules if name.partition(".")[0] == "bazaar"]:
        del sys.modules[name]


@pytest.fixture
def release(tmp_path, monkeypatch):
    """A function that makes a new release the test's own, and returns its class."""

    def load(number, folder=None, **options):
        unload()
        monkeypatch.syspath_prepend(write_release(tmp_path / str(folder or number), number, **options))
        return importlib.import_module("bazaar.orders").Orders

    yield load
    unload()


def result(cluster, orders, key):
    cluster.advance(5)
    return orders.result(key)


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "market"])
def test_pending_calls_keep_their_version_through_upgrades_a_failover_and_a_restore(release, tmp_path, pool):
    gate = tmp_path / "gate"
    with SimulatedCluster() as cluster:
        orders = release(1).options(name="orders", pool=pool).remote()
        orders.start_charge(1, str(gate))
        orders.send(after=600)
        older = {orders.status().version: {".remote()": 2}}
        orders.upgrade(release(2))
        assert orders.status().tasks.older_code == older
        orders.start_charge(2, str(gate))
        orders.upgrade(release(3))
        orders.start_charge(3, str(gate))
        orders.send(after=600)
        release(9)
        cluster.kill_leader(orders)
        assert result(cluster, orders, 1) is None
        for _ in range(2):  # the second restore no longer replays the upgrades
            cluster.restart()
        gate.touch()
        cluster.advance(700)
        assert [orders.result(key) for key in (1, 2, 3)] == [10, 20, 30]
        assert orders.received() == [10, 30]
        assert orders.status().tasks.older_code == {}


@pytest.mark.slow
def test_blocking_calls_nested_tasks_and_created_actors_have_the_actors_code_and_namespace(release):
    with SimulatedCluster() as cluster:
        orders = release(1).options(name="orders", namespace="sales").remote()
        orders.upgrade(release(2))
        release(9)
        cluster.restart()
        assert [orders.block("total"), orders.block("nested"), orders.hire("clerk")] == [20, 20, 20]
        assert ray.get(ray.get_actor("clerk", namespace="sales").total.remote()) == 20
        assert orders.block("ask", "clerk") == 20
        orders.find("clerk")
        assert result(cluster, orders, "clerk") == 20


@pytest.mark.slow
def test_the_members_of_one_pool_run_their_own_versions(release):
    with SimulatedCluster() as cluster:
        members = [release(number).options(name=f"orders-{number}", pool="market").remote() for number in (1, 2)]
        for orders in members:
            orders.start_charge("first", "/")
            orders.send()
        assert [(result(cluster, each, "first"), each.received()) for each in members] == [(10, [10]), (20, [20])]


@pytest.mark.slow
@pytest.mark.parametrize("at_import", ["", "TEXT = CATALOG.read_text()"])
def test_a_restore_needs_a_job_with_the_data_files(release, tmp_path, at_import):
    gate = tmp_path / "gate"
    with SimulatedCluster() as cluster:
        orders = release(1, catalog="pens", more_steps=at_import).options(name="orders").remote()
        orders.start("waiting", "read", str(gate))
        ray.kill(orders)
        ray.kill(rayrdma.get_actor("orders"))  # now a snapshot has the call, with the paths of the first job
        shutil.rmtree(tmp_path / "1")
        with pytest.raises(EnvironmentProblem, match=r"^.*bazaar/catalog.txt.*rayrdma resume --working-dir.*$"):
            rayrdma.get_actor("orders")
        release(9, catalog="inks")
        gate.touch()
        assert result(cluster, rayrdma.get_actor("orders"), "waiting") == ["inks"] * 3


@pytest.mark.slow
def test_neither_a_task_nor_a_restore_reads_a_data_file_that_an_upgrade_has_replaced(release, tmp_path):
    with SimulatedCluster() as cluster:
        orders = release(1, catalog="pens").options(name="orders").remote()
        orders.upgrade(release(2, catalog="inks"))
        orders.upgrade(release(3, catalog="inks"))
        for number in "23":  # as on a node that has only the actor's job
            shutil.rmtree(tmp_path / number)
        orders.start("data", "read")
        assert result(cluster, orders, "data") is None
        assert "a task waits for the new version of bazaar/catalog.txt" in repr(orders.status())
        ray.kill(orders)
        with pytest.raises(EnvironmentProblem, match=r"upgraded to a newer bazaar/catalog\.txt.*--working-dir"):
            rayrdma.get_actor("orders")
        release(3, folder="again", catalog="inks")
        assert result(cluster, rayrdma.get_actor("orders"), "data") == ["inks"] * 3


def test_a_replica_cannot_open_a_data_file_that_an_upgrade_has_replaced(release, tmp_path):
    def read(self, path):
        with open(path) as file:
            return file.read()

    with SimulatedCluster() as cluster:
        orders = rayrdma.replicated(replicas=1)(release(1, catalog="pens")._kind).options(name="orders").remote()
        orders.upgrade(release(2, catalog="inks"))
        assert orders.__ray_call__(read, tmp_path / "2/bazaar/catalog.txt") == "inks"
        shutil.rmtree(tmp_path / "2")  # as on a new node, which has only the actor's job
        cluster.kill_leader(orders)
        with pytest.raises(EnvironmentProblem, match=r"this node's 'catalog\.txt' predates an upgrade"):
            orders.__ray_call__(read, tmp_path / "1/bazaar/catalog.txt")


def test_compiled_code_in_a_replica_cannot_read_such_a_file_either(release, tmp_path):
    def read(self):
        folder = Path(importlib.import_module("bazaar.steps").__file__).resolve().parent
        libc, content = ctypes.CDLL(None), ctypes.create_string_buffer(4)
        libc.read(file := libc.open(bytes(folder / "catalog.txt"), 0), content, 4)
        libc.close(file)
        return content.value

    with SimulatedCluster() as cluster:
        orders = rayrdma.replicated(replicas=1)(release(1, catalog="pens")._kind).options(name="orders").remote()
        orders.upgrade(release(2, catalog="inks"))
        assert orders.__ray_call__(read) == b"inks"
        shutil.rmtree(tmp_path / "2")
        cluster.kill_leader(orders)
        assert orders.__ray_call__(read) in (b"", b"this")  # the superuser can read the placeholder
        assert (tmp_path / "1/bazaar/catalog.txt").read_text() == "pens"
        view = Path(orders.__ray_call__(lambda self: importlib.import_module("bazaar.steps").__file__))
        assert view.exists()
        cluster.kill_leader(orders)
        assert not view.exists()


@pytest.mark.slow
def test_a_task_of_an_undone_upgrade_finishes_with_the_restoring_jobs_data(release, tmp_path):
    gate = tmp_path / "gate"
    with SimulatedCluster() as cluster:
        orders = release(1, catalog="pens").options(name="orders").remote()
        orders.upgrade(release(2, catalog="inks"))
        orders.start("data", "read", str(gate))
        orders.upgrade(release(1, folder="again", catalog="pens"))
        ray.kill(orders)
        shutil.rmtree(tmp_path / "2")
        gate.touch()
        assert result(cluster, rayrdma.get_actor("orders"), "data") == ["pens"] * 3


@pytest.mark.slow
def test_an_upgrade_of_only_a_data_file_takes_effect(release):
    with SimulatedCluster():
        orders = release(1, catalog="pens").remote()
        orders.upgrade(release(1, folder="next", catalog="inks"))
        release(9)
        assert orders.block("read") == ["inks"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "market"])
def test_an_upgrade_is_refused_if_the_nodes_have_only_the_older_data(release, tmp_path, monkeypatch, pool):
    with SimulatedCluster() as cluster:
        orders = release(1, catalog="pens").options(pool=pool).remote()
        new = release(2, catalog="inks")
        code = bundle_class(new._kind, new._reads)
        monkeypatch.setattr(upgrade, "bundle_upgrade", lambda *_: code)  # as if on another host
        (tmp_path / "2").rename(tmp_path / "elsewhere")
        with pytest.raises(UsageError, match=r"a node lacks this release's bazaar/catalog\.txt; put the release in"):
            orders.upgrade(new)
        (tmp_path / "elsewhere").rename(tmp_path / "2")
        orders.upgrade(new)
        orders.start("data", "read")
        assert result(cluster, orders, "data") == ["inks"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "market"])
def test_an_upgrade_must_keep_the_class_of_a_result(release, tmp_path, pool):
    gate = tmp_path / "gate"
    with SimulatedCluster() as cluster:
        orders = release(1).options(name="orders", pool=pool).remote()
        orders.start_charge("first", str(gate))
        orders.upgrade(release(2, renamed=("Clerk", "Teller")))  # the task has nothing to do with that class
        renamed = release(3, renamed=("models", "schema"))
        with pytest.raises(UsageError, match=r"call of charge may return a bazaar\.models\.Order, .* alias"):
            orders.upgrade(renamed)
        gate.touch()
        cluster.advance(5)
        with pytest.raises(UsageError, match=r"holds a result of charge .*removed the module 'bazaar\.models'.* alias"):
            orders.upgrade(renamed)
        (tmp_path / "3/bazaar/models.py").write_text("from bazaar.schema import Order")
        importlib.invalidate_caches()
        orders.upgrade(renamed)
        assert orders.result("first") == 10


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "market"])
def test_a_restore_without_a_variable_of_the_job_is_refused(release, monkeypatch, pool):
    complete = job = JobEnvironment(("BAZAAR_URL",))
    monkeypatch.setattr(creation, "names_in", lambda _: job)  # a simulated job has no runtime_env
    with SimulatedCluster() as cluster:
        release(1).options(name="orders", pool=pool).remote()
        job = NO_ENVIRONMENT
        cluster.restart()
        with pytest.raises(rayrdma.EnvironmentProblem, match="needs the env_vars BAZAAR_URL, which this job lacks"):
            rayrdma.get_actor("orders")

        job = complete
        monkeypatch.setenv("BAZAAR_URL", "set")
        orders = rayrdma.get_actor("orders")
        orders.start("kept", "setting", "BAZAAR_URL")
        assert (result(cluster, orders, "kept"), orders.status().failures) == (("set", 10), ())


class Child:
    def ping(self):
        pass


class Parent:
    def __init__(self):
        self.child = rayrdma.replicated(Child).remote()

    def ping(self):
        pass


@pytest.mark.parametrize("is_pool", [False, True])
def test_an_actor_whose_restore_is_refused_can_be_deleted(monkeypatch, is_pool):
    job = JobEnvironment(("BAZAAR_URL",))
    monkeypatch.setattr(creation, "names_in", lambda _: job)
    with SimulatedCluster() as cluster:
        kind, pool = (Child, "market") if is_pool else (Parent, None)
        actor = rayrdma.replicated(kind).options(name="orders", pool=pool).remote()
        handle = rayrdma.get_actor("rayrdma.pool.market") if is_pool else actor
        place = storage_path_of(handle._spec.storage.place)
        job = NO_ENVIRONMENT
        cluster.restart()
        with pytest.raises(EnvironmentProblem, match="needs the env_vars"):
            actor.ping()
        handle.stop(delete=True)
        assert [*restore_all(place)] == []


@pytest.mark.parametrize("pool", [None, "market"])
@pytest.mark.parametrize("path", ['"rates.txt"', 'Path(__file__).parent / "rates.txt"'])
def test_an_upgrade_is_refused_if_a_relative_path_leads_to_the_older_file(tmp_path, monkeypatch, path, pool):
    def load(number):
        (folder := tmp_path / str(number)).mkdir()
        (folder / "rates.txt").write_text(str(number))
        source = f"from pathlib import Path\nclass Rates:\n def get(self): return {number}, Path({path}).read_text()"
        (folder / "bazaar.py").write_text(source)
        unload()
        monkeypatch.syspath_prepend(folder)
        return importlib.import_module("bazaar").Rates

    first = load(1)
    monkeypatch.chdir(tmp_path / "1")
    with SimulatedCluster():
        rates = rayrdma.replicated(first).options(name="rates", pool=pool).remote()
        if "__file__" in path:
            rates.upgrade(load(2))
            assert rates.get() == (2, "2")
        else:
            with pytest.raises(UsageError, match=r"relative path 'rates\.txt' would still lead"):
                rates.upgrade(load(2))
    unload()


@pytest.mark.parametrize(
    ("source", "is_stale"),
    [
        ('open(os.path.join("data", "rates.txt"))', True),
        ('Path("data") / "rates.txt"', True),
        ('open(f"data/{name}.txt")', True),
        ('Path("data").glob("*.txt")', True),
        ('import importlib; RATES = "data/rates.txt"; open(RATES)', True),
        ('[open("data/" + name) for name in os.listdir("data")]', True),
        ('FOLDER = "data"; Model.from_pretrained(FOLDER)', True),
        ('self.folder = "data"; load(self.folder)', True),
        ('def f(self, where="data"): self.model: str = where; load(self.model)', True),
        ('FOLDER = "data"; load(Path(__file__).parent / FOLDER)', False),
        ('glob.glob("data/*")', True),
        ('glob.glob("data/rat*.txt")', True),
        ('open(f"data/rat{kind}.txt")', True),
        ('open("data/rat{}.txt".format(kind))', True),
        ('open("data/rat%s.txt" % kind)', True),
        ('open(f"data/log_{day}.txt")', False),
        ('Templates(directory="data")', True),
        ('Response(kind="data")', False),
        ('Path(__file__).parent / "data" / "rates.txt"', False),
        ('Path(__file__).parent.glob("data/*"), os.listdir(Path(__file__).parent / "data")', False),
        ('importlib.resources.files("data") / "rates.txt"', False),
        ('Path(__file__).parent / "data" / "rates.txt", response.get("data")', False),
        ('__file__; FOLDER = "data"; open(os.path.join(FOLDER, "rates.txt"))', True),
        ('__file__; numpy.load(f"data/{name}.txt")', True),
        ('import settings; settings.BASE / "data" / "rates.txt"', False),
        ('response["data"], "", ".", "/"', False),
    ],
)
def test_a_relative_path_is_found_if_it_is_joined_from_parts(tmp_path, monkeypatch, source, is_stale):
    for release in "old", "new":
        (tmp_path / release / "data").mkdir(parents=True)
        (tmp_path / release / "data/rates.txt").write_text(release)
    monkeypatch.chdir(tmp_path / "old")
    sources = {"bazaar": (source, str(tmp_path / "new/bazaar.py"), None)}
    if "import settings" in source:
        sources["settings"] = "BASE = Path(__file__).parent", str(tmp_path / "new/settings.py"), None
    assert stale_relative_path(sources) == ("data/rates.txt" if is_stale else "")


@pytest.mark.parametrize(
    ("source", "is_stale"), [('rayrdma.get_actor("shop")', False), ('Flask("shop")', False), ('os.walk("shop")', True)]
)
def test_a_name_is_not_taken_for_the_directory_of_its_package(tmp_path, monkeypatch, source, is_stale):
    for release in "old", "new":
        (tmp_path / release / "shop").mkdir(parents=True)
        (tmp_path / release / "shop/rates.txt").write_text(release)
    monkeypatch.chdir(tmp_path / "old")
    text = f'{source}; open(Path(__file__).parent / "rates.txt")'
    sources = {"shop.service": (text, str(tmp_path / "new/shop/service.py"), None)}
    assert stale_relative_path(sources) == ("shop/rates.txt" if is_stale else "")


@pytest.mark.parametrize("source", ['glob.glob("rules/*.json")', 'Path("rules").glob("*.json")'])
def test_a_search_in_a_directory_that_a_release_adds_is_stale(tmp_path, monkeypatch, source):
    # It would find nothing, without an error.
    (tmp_path / "new/rules").mkdir(parents=True)
    (tmp_path / "new/rules/tax.json").write_text("")
    monkeypatch.chdir(tmp_path)
    assert stale_relative_path({"bazaar": (source, str(tmp_path / "new/bazaar.py"), None)}) == "rules/tax.json"


@pytest.mark.parametrize("holder", ["old", "new"])
def test_a_listed_directory_is_stale_if_only_one_release_has_a_file(tmp_path, monkeypatch, holder):
    for release in "old", "new":
        (tmp_path / release / "data").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "old")
    sources = {"bazaar": ('Path("data").iterdir()', str(tmp_path / "new/bazaar.py"), None)}
    assert stale_relative_path(sources) == ""
    (tmp_path / holder / "data/rates").write_text("")
    assert stale_relative_path(sources) == "data/rates"


@pytest.mark.parametrize(
    ("error", "missing"),
    [
        (ModuleNotFoundError("No module named 'stripe'"), "the module stripe"),
        (FileNotFoundError(2, "No such file or directory", "config/rates.json"), "the file rates.json"),
        (FileNotFoundError(2, "No such file or directory", "/uploads/17"), ""),
        (ValueError("declined"), ""),
    ],
)
def test_only_errors_that_an_incomplete_restore_explains_make_a_task_wait(error, missing):
    assert find_missing(error, JobEnvironment(fields=("working_dir",)), NO_CODE) == missing
    assert find_missing(error, NO_ENVIRONMENT, NO_CODE) == ""


def outbox_with(*names):
    outbox = Outbox()
    outbox.post([OutsideCall(Receiver("task", plain=True), name=name) for name in names], 1)
    return outbox


def test_earlier_code_is_stored_once_and_only_while_it_is_needed():
    outbox = outbox_with("a", "b")
    outbox.keep_code(b"first version")
    outbox.keep_code(b"second version")
    assert outbox.snapshot().count(b" version") == 1
    assert Outbox(outbox.snapshot()).calls_by_code() == {b"first version": 2}
    outbox.post([Settlement("a", b"1"), Settlement("b", b"2")], 2)
    assert b" version" not in outbox.snapshot()


def test_the_calls_in_the_snapshot_of_an_older_release_keep_the_modules_of_the_job():
    fields = msgspec.msgpack.decode(outbox_with("a").snapshot())
    outbox = Outbox(msgspec.msgpack.encode(fields[:12]))
    outbox.keep_code(b"first version")
    assert Outbox(outbox.snapshot()).earlier_code.find("a") == JOB_CODE


def test_missing_packages_do_not_explain_a_missing_file():
    error = FileNotFoundError(2, "No such file or directory", "uploads/17")
    assert find_missing(error, JobEnvironment(fields=("pip",)), NO_CODE) == ""


def test_a_replica_that_cannot_hide_such_a_file_does_not_skip_the_upgrade(release, tmp_path, monkeypatch):
    def fail_once():
        monkeypatch.setattr(masked_files, "_new_view", new_view)
        raise OSError("no space left")

    def is_old(self):
        return Path(importlib.import_module("bazaar.steps").__file__).is_relative_to(tmp_path / "1")

    new_view = masked_files._new_view
    with SimulatedCluster() as cluster:
        orders = rayrdma.replicated(replicas=1)(release(1, catalog="pens")._kind).options(name="orders").remote()
        orders.upgrade(release(2, catalog="inks"))
        shutil.rmtree(tmp_path / "2")
        monkeypatch.setattr(masked_files, "_new_view", fail_once)
        cluster.kill_leader(orders)
        assert not orders.__ray_call__(is_old)
        assert masked_files._new_view is new_view
