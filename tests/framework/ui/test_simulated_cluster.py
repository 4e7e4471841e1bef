"""The page of a simulated cluster: with many actors, with faults, and beside ``rayrdma status``."""

import asyncio
import html
import os
import re
import signal
import time
import traceback

import pytest
from rich.console import Console

import rayrdma
from rayrdma.cli.actors import _print_statuses
from rayrdma.framework.api.cluster_status import collect_statuses
from rayrdma.framework.hosting import health
from rayrdma.framework.hosting.gateway import Gateway
from rayrdma.framework.ui import cluster, readings
from rayrdma.framework.ui.markup import Query
from rayrdma.system.ray_support import nodes

MODULES = [readings]
pytestmark = pytest.mark.world(modules=MODULES)


class Shop:
    def __init__(self):
        self.approved = asyncio.Event()

    async def order(self):
        await self.approved.wait()

    async def ship_later(self, name):
        self.task = asyncio.create_task(self.order(), name=name)

    def draw(self):
        with open("/dev/urandom", "rb") as file:
            self.noise = file.read(4)


class Tally:
    def ping(self):
        return True


def create(name, cls=Shop, replicas=3):
    actor = rayrdma.replicated(replicas=replicas)(cls).options(name=name).remote()
    while not actor.status().whole:
        time.sleep(0.5)
    return actor


def text_of(markup):
    return html.unescape(re.sub("<[^>]*>", "", markup))


def rows_of(page, section="actors"):
    """Return the cells of each row of a section's table."""
    table = page.partition(f'<section id="{section}">')[2].partition("</section>")[0]
    rows = (re.findall("(?s)<td>(.*?)</td>", row) for row in table.split("<tr>"))
    return [[*map(text_of, cells)] for cells in rows if cells]


def refresh(page, **parameters):
    time.sleep(2)
    return page.render(Query("token", **parameters))


def wait_for_row(page, condition):
    """Refresh until the only actor's row meets a condition, and return that page."""
    for _ in range(60):
        if condition(*(rows := rows_of(shown := refresh(page)))):
            return shown
    pytest.fail(f"the page stays at {rows}")


def printed_status(name):
    console = Console(width=1000, markup=False)
    with console.capture() as printed:
        _print_statuses(True, console, collect_statuses(name))
    return " ".join(printed.get().split())


def test_the_figures_of_an_actor_without_replicas_are_unknown_and_never_zero(world):
    shop, page = create("shop"), cluster.ClusterPage()
    shop.ship_later("o-1")
    (before,) = rows_of(refresh(page))
    assert before[2:6] == ["healthy", "", "1", "0"]
    restart_at = time.monotonic() + 10  # as in a crash loop, the processes return before their replicas
    world.linker.patch(Gateway, "_may_start_replica", lambda _: time.monotonic() > restart_at)
    for replica in shop.status().replicas.values():
        os.kill(replica.pid, signal.SIGKILL)
    seen = set()

    def has_recovered(row):
        seen.add(tuple(row[4:6]))
        assert row[6] != "0 bytes"
        return row[2] == "healthy"

    wait_for_row(page, has_recovered)
    assert seen == {("unknown", "unknown"), ("1", "0")}


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_the_first_refresh_after_the_leaders_failure_does_not_call_it_healthy(world, fault):
    shop, page = create("shop"), cluster.ClusterPage()
    pid = shop.status().leader.pid
    assert rows_of(refresh(page))[0][2] == "healthy"
    time.sleep(readings.REUSE_S)
    getattr(world.kernel, fault)(world.kernel.processes[pid])
    shown = page.render(Query("token"))
    # A simulated actor can recover from a kill before the read ends.
    assert rows_of(shown)[0][2] != "healthy" or (fault == "kill" and f"pid {pid}" not in shown)


def test_the_page_has_the_verdict_and_the_warnings_of_the_command(world):
    shop, page = create("shop"), cluster.ClusterPage()
    shop.draw()
    ((_, _, verdict, warning, *_),) = rows_of(refresh(page))
    label, _, text = warning.partition(": ")
    assert (verdict, label) == ("up, with warnings", "method")
    assert f"health {verdict} {label} {text}" in printed_status("shop")
    assert text in text_of(refresh(page, actor="shop"))


def test_the_overview_finds_a_workflow_by_its_name_its_id_and_its_method(world):
    shop, page = create("shop"), cluster.ClusterPage()
    create("other", Tally, 1)
    shop.ship_later("parcel-7")
    shop.order.options(call_id="o-893").remote()
    for find, count in ("PARCEL-7", 1), ("o-893", 1), ("order", 2):
        shown = refresh(page, find=find)
        assert [row[0] for row in rows_of(shown)] == ["shop"]
        assert len(rows_of(shown, "calls")) == count


def test_the_filter_names_an_actor_whose_workflows_it_could_not_search(world):
    shop = create("shop")
    shop.ship_later("parcel-7")
    world.linker.patch(Gateway, "_may_start_replica", lambda _: False)
    for replica in shop.status().replicas.values():
        os.kill(replica.pid, signal.SIGKILL)
    page = cluster.ClusterPage()
    shown = refresh(page, find="parcel-7")
    assert not rows_of(shown, "calls")
    while not rows_of(shown, "calls"):  # the replicas return after a while
        assert "No current list of calls from shop" in shown
        shown = refresh(page, find="parcel-7")


@pytest.mark.slow
@pytest.mark.world(nodes=3, modules=MODULES)
def test_three_nodes_with_one_lost(world):
    shop, page = create("shop"), cluster.ClusterPage()
    shop.ship_later("o-1")
    shown = wait_for_row(page, lambda row: row[2] == "healthy")
    assert shown.count(">1 log copy<") == 3

    world.lose_node(world.kernel.nodes[2])
    assert rows_of(refresh(page))[0][2] != "healthy"
    shown = wait_for_row(page, lambda row: row[2] == "degraded" and "missing: 1 more node" in row[3])
    assert rows_of(shown)[0][4] == "1"
    assert re.search("Lost node.*1 log copy, unreachable", shown)
    assert "health degraded unreachable 1 of 3 log copies" in printed_status("shop")


@pytest.mark.slow
@pytest.mark.world(nodes=3, modules=MODULES)
def test_three_nodes_without_a_quorum(world):
    shop, page = create("shop"), cluster.ClusterPage()
    shop.ship_later("o-1")
    wait_for_row(page, lambda row: row[2] == "healthy")
    for node in world.kernel.nodes[1:]:
        world.lose_node(node)
    assert rows_of(refresh(page))[0][2] != "healthy"
    shown = wait_for_row(page, lambda row: row[2] == "no quorum")
    ((*_, details, waiting, _, _),) = rows_of(shown)
    assert "a majority of the log copies must be reachable" in details
    assert waiting in ("1", "unknown")
    assert shown.count("1 log copy, unreachable") == 2
    assert "health no quorum stalled a majority" in printed_status("shop")


@pytest.mark.parametrize("count", [4, pytest.param(200, marks=[pytest.mark.slow, pytest.mark.timeout(900)])])
def test_a_refresh_lists_the_cluster_once_and_shows_the_unhealthy_first(world, count):
    tally, page = rayrdma.replicated(replicas=1)(Tally), cluster.ClusterPage()
    kept = [tally.options(name=f"job-{number}").remote() for number in range(1, count)]
    kept.append(create("shop"))
    kept[-1].draw()
    listings, list_named_actors = [], nodes.list_named_actors

    def counted(**options):
        if not any(frame.filename == health.__file__ for frame in traceback.extract_stack()):  # a manager's own checks
            listings.append(options)
        return list_named_actors(**options)

    time.sleep(2)
    world.linker.patch(nodes, "list_named_actors", counted)
    shown = page.render(Query("token", more="1"))
    assert len(listings) == 1
    assert [row[0] for row in rows_of(shown)] == ["shop", *(f"job-{number}" for number in range(1, count))]
    assert f"1 up, with warnings{count - 1} healthy" in text_of(shown)
