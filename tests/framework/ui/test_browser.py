"""The page in Chromium, against a real Ray."""

import asyncio
import os
import signal
from contextlib import ExitStack

import pytest

import rayrdma
from tests.framework.ui.driving import TIMEOUT_S, follow, running_ui, see, text_of, wait_until
from tests.laboratory.results.browser import browsing
from tests.leftovers import wait_for

pytestmark = [pytest.mark.browser, pytest.mark.live, pytest.mark.slow]

ORDER = "<img src=x onerror=alert(1)> &amp; [bold]#1"


LONG_NAME = "café " + "注文" * 500


@pytest.fixture
def shop(on_ray, request):
    @rayrdma.replicated(replicas=3)
    class Shop:
        def __init__(self):
            self.approved = asyncio.Event()

        async def order(self, card):
            if not card:
                raise ValueError("<b>no card</b>")
            await self.approved.wait()
            return card

        async def approve(self):
            self.approved.set()

    actor = Shop.options(name=getattr(request, "param", "shop")).remote()
    yield actor
    actor.stop()


def test_the_page_follows_an_actor_through_a_kill_and_a_freeze(shop, tmp_path):
    with pytest.raises(ValueError, match="no card"):
        shop.order.options(call_id="declined")("")
    shop.order.options(call_id=ORDER).remote("secret-card")
    with running_ui() as (server, url), browsing(tmp_path) as tab, ExitStack() as thaw:
        tab.call("Page.navigate", url=url)
        see(tab, "#actors", "healthy")
        assert tab.value("getComputedStyle(document.body).margin") == "0px", "the policy must allow the style sheet"
        follow(tab, "shop")
        follow(tab, "declined")
        see(tab, "#call", "ValueError: <b>no card</b>")
        follow(tab, ORDER)
        see(tab, "#call", "await self.approved.wait()")
        assert tab.value("document.images.length") == 0
        assert "secret-card" not in tab.value("document.documentElement.outerHTML")
        follow(tab, "show variables")
        see(tab, "#call", "secret-card")

        statuses = []
        wait_until(tab, lambda: statuses.append(shop.status()) or statuses[-1].whole)
        (node,) = (status := statuses[-1]).nodes
        assert (node.address, node.memories, node.replicas) == (*status.machines, status.memories, (*status.replicas,))
        killed = f"pid {status.leader.pid}"
        see(tab, "#nodes", killed)
        os.kill(status.leader.pid, signal.SIGKILL)
        see(tab, "#recent-failovers", "process")
        wait_until(tab, lambda: "leader:" in (nodes := text_of(tab, "#nodes")) and killed not in nodes)
        see(tab, "h1", "healthy")
        shop.approve()
        see(tab, "#call", "finished")

        wait_until(tab, lambda: statuses.append(shop.status()) or statuses[-1].whole)
        for replica in statuses[-1].replicas.values():
            os.kill(replica.pid, signal.SIGSTOP)
            thaw.callback(os.kill, replica.pid, signal.SIGCONT)
        wait_until(tab, lambda: "healthy" not in text_of(tab, "h1"))
        see(tab, "#calls", "showing data from")

        server.send_signal(signal.SIGINT)
        assert server.communicate(timeout=TIMEOUT_S) == ("", "")
        assert server.returncode == 0
        see(tab, "#offline", "Stale since")


@pytest.mark.parametrize("shop", [LONG_NAME], ids=["long name"], indirect=True)
def test_a_workflow_is_found_and_still_counts_after_the_death_of_all_replicas(shop, tmp_path):
    shop.order.options(call_id="order-17").remote("card")
    with running_ui() as (_, url), browsing(tmp_path) as tab:
        tab.call("Page.navigate", url=f"{url}&find=order-17")
        see(tab, "#calls", "order-17")
        see(tab, "#actors", "healthy")
        status = wait_for(lambda: (status := shop.status()).whole and status, "all replicas")
        for replica in status.replicas.values():
            os.kill(replica.pid, signal.SIGKILL)
        killed = f"pid {status.leader.pid}"
        tab.call("Page.navigate", url=url)

        def has_recovered():
            assert text_of(tab, "#actors td:nth-child(5)") in ("", "1", "unknown")
            return "healthy" in text_of(tab, "#actors") and killed not in text_of(tab, "#nodes")

        wait_until(tab, has_recovered)
        follow(tab, LONG_NAME)
        follow(tab, "order-17")
        see(tab, "#call", "await self.approved.wait()")
