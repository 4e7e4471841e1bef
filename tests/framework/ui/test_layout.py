"""What the page shows in Chromium at 1280 by 800. The server is real, and the test supplies the statuses."""

import json
import threading
import time

import pytest
from msgspec.structs import replace

from rayrdma.framework.core.inspection.records import CallInfo
from rayrdma.framework.spec.status import NodeStatus, ReplicaStatus, Status, TaskStatus
from rayrdma.framework.ui import cluster
from tests.framework.ui.driving import follow, see, serving, text_of, wait_until
from tests.laboratory.results.browser import browsing

pytestmark = pytest.mark.browser

PERSIAN, JAPANESE = "سفارش\u200cها", "注文\u3000管理"  # noqa: RUF001
LONG_NAME = "長い名前" * 250


def healthy(name):
    leader = ReplicaStatus(0, 41, True, 9, 0.0, (), "", 4_364, 1 << 20, tasks=TaskStatus({"order": 3}))
    node = NodeStatus("582a01e2", "node-a", 3, True, (name,))
    return Status(
        name, "shop.Shop", ("node-a",), 3, 0, 9, {name: leader}, (), (), whole=True, transport="shm", nodes=(node,)
    )


def leaderless(name):
    status = healthy(name)
    return replace(status, whole=False, replicas={name: None}, nodes=(replace(status.nodes[0], replicas=()),))


class FakeCluster:
    """Responds to the page's reads. A status that is an exception is raised."""

    def __init__(self):
        self.statuses, self.calls = {}, []
        self.actors_respond, self.server_responds = threading.Event(), threading.Event()
        self.actors_respond.set()
        self.server_responds.set()
        self._page = cluster.ClusterPage()

    def add(self, *statuses):
        self.statuses |= {status.name: status for status in statuses}

    def read(self, name, listed=None):
        self.actors_respond.wait()
        if isinstance(status := self.statuses[name], Exception):
            raise status
        return [status]

    def render(self, query):
        self.server_responds.wait()
        return self._page.render(query)


@pytest.fixture
def fake(monkeypatch):
    fake = FakeCluster()
    monkeypatch.setattr(cluster, "_read_names", lambda: {name: [name] for name in fake.statuses})
    for name in "_read_listed", "_read_statuses":
        monkeypatch.setattr(cluster, name, fake.read)
    for name in "_read_calls", "_read_workflows":
        monkeypatch.setattr(cluster, name, lambda *_, **__: fake.calls)
    monkeypatch.setattr(cluster, "_read_call", lambda _, id, __: next(call for call in fake.calls if call.id == id))
    return fake


@pytest.fixture(scope="module")
def shared_tab(tmp_path_factory):
    with browsing(tmp_path_factory.mktemp("chromium")) as tab:
        yield tab


@pytest.fixture
def visit(fake, shared_tab):
    """A function that opens the overview, and returns its tab."""
    tab = shared_tab
    with serving(fake.render) as url:

        def visit():
            tab.call("Emulation.setDeviceMetricsOverride", width=1280, height=800, deviceScaleFactor=1, mobile=False)
            tab.call("Page.navigate", url=url)
            see(tab, "#actors", "Health")
            return tab

        yield visit
        fake.actors_respond.set()
        fake.server_responds.set()
        tab.call("Page.navigate", url="about:blank")
        wait_until(tab, lambda: not text_of(tab, "main"))


def each(tab, selector, expression):
    return tab.value(f"[...document.querySelectorAll({json.dumps(selector)})].map((each) => {expression})")


def listed_names(tab):
    return each(tab, "#actors td:first-child", "each.innerText")


def is_green(tab):
    return any(each(tab, ".good", "!each.closest('.stale, #offline:not([hidden]) + main')"))


def fits_the_width(tab):
    return not any(each(tab, "html, section", "each.scrollWidth > each.clientWidth"))


def find(tab, text):
    tab.value("document.getElementById('find').select()")
    tab.call("Input.insertText", text=text)


def test_unhealthy_actors_come_first_in_natural_order_and_on_the_screen(fake, visit):
    fake.add(*(healthy(f"job-{number}") for number in range(200)), leaderless("job-100"), leaderless("job-99"))
    fake.statuses |= {f"job-{number}": OSError("the actor does not respond " * 20) for number in range(150, 190)}
    tab = visit()
    see(tab, "#tally", "2 no leader responds40 no status158 healthy")
    assert listed_names(tab)[:4] == ["job-99", "job-100", "job-150", "job-151"]
    assert each(tab, "#actors tr", "each.getBoundingClientRect().bottom")[10] < 800
    follow(tab, "show more")
    wait_until(tab, lambda: listed_names(tab)[42:45] == ["job-0", "job-1", "job-2"])


def test_figures_that_no_leader_has_reported_are_unknown(fake, visit):
    fake.add(leaderless("shop"))
    tab = visit()
    assert each(tab, "#actors td", "each.innerText")[4:] == ["unknown"] * 3
    follow(tab, "shop")
    see(tab, ".summary", "messages unknown")
    assert "0" not in text_of(tab, ".summary")


def test_a_warning_is_shown_in_the_overview_and_on_the_actors_page(fake, visit):
    status = healthy("shop")
    fake.add(replace(status, replicas={"shop": replace(status.leader, nondeterministic={"draw": "reads a file"})}))
    tab = visit()
    see(tab, "#actors", "method: draw reads a file")
    assert "healthy" not in text_of(tab, "main")
    follow(tab, "shop")
    see(tab, "#warnings", "draw reads a file")
    assert text_of(tab, "h1 .warning") == "up, with warnings"


def test_nothing_is_green_without_a_fresh_response(fake, visit):
    fake.add(healthy("shop"))
    tab = visit()
    wait_until(tab, lambda: is_green(tab))
    fake.actors_respond.clear()
    wait_until(tab, lambda: not is_green(tab))
    assert "showing data from" in text_of(tab, "#actors")
    fake.actors_respond.set()
    wait_until(tab, lambda: is_green(tab))
    fake.server_responds.clear()
    see(tab, "#offline", "Stale since")
    assert not is_green(tab)
    fake.server_responds.set()
    wait_until(tab, lambda: is_green(tab))


def test_any_name_can_be_found_read_and_opened(fake, visit):
    fake.add(*map(healthy, (PERSIAN, JAPANESE, LONG_NAME, "café")))
    tab = visit()
    assert {*listed_names(tab)} == {PERSIAN, JAPANESE, LONG_NAME, "café"}
    assert each(tab, "#actors td:first-child .clipped", "each.title === each.textContent") == [True] * 4
    assert each(tab, "#actors table", "each.offsetHeight")[0] < 250
    assert fits_the_width(tab)
    for typed, name in ("سفارشها", PERSIAN), ("注文 管理", JAPANESE), ("CAFE\u0301", "café"), (LONG_NAME, LONG_NAME):
        find(tab, typed)
        wait_until(tab, lambda name=name: listed_names(tab) == [name])
    follow(tab, LONG_NAME)
    see(tab, "h1", LONG_NAME)
    assert each(tab, "#calls", "each.getBoundingClientRect().top")[0] < 400
    assert fits_the_width(tab)


def test_a_workflow_is_found_from_the_overview_and_its_long_id_can_be_read(fake, visit):
    long_id = f"{'tenant-0123456789/' * 13}order-17"
    fake.add(healthy("shop"))
    fake.calls = [CallInfo(long_id, "waiting", "order", started=time.time(), awaits="Event.wait")]
    fake.calls.append(CallInfo("@task-1", "waiting", "ship", name=PERSIAN))
    tab = visit()
    find(tab, PERSIAN)
    see(tab, "#calls", f"@task-1 {PERSIAN}")
    find(tab, "order-17")
    follow(tab, long_id)
    see(tab, "#call dl", long_id)
    assert long_id in each(tab, "#calls [title]", "each.title")
    assert fits_the_width(tab)
