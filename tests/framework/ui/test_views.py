"""What the page makes of hostile text, long lists and silent actors. No test here starts Ray."""

import re
import threading

from msgspec.structs import replace

from rayrdma.framework.core.inspection.records import CallFrame, CallInfo
from rayrdma.framework.spec.status import NodeStatus, ReplicaStatus, Status
from rayrdma.framework.ui import readings
from rayrdma.framework.ui.actor_views import actor_page, overview
from rayrdma.framework.ui.call_views import calls_section
from rayrdma.framework.ui.layout import staleness
from rayrdma.framework.ui.markup import Query
from rayrdma.framework.ui.readings import Reading, Readings

HOSTILE = '"><img src=x>\x1b[2J[bold]\ud800\u202e'
QUERY = Query("token")


def status_of(name):
    replicas = {name: ReplicaStatus(0, 41, True, 9, 0.0, (), name), f"{name}/replica-1": None}
    nodes = NodeStatus("a", "node-a", 2, True, (name,)), NodeStatus("b", "", 1, False, ())
    return Status(name, name, (), 3, 1, 9, replicas, (), ((1.0, 0),), storage=name, nodes=nodes)


def test_users_text_stays_text():
    query = Query(*[HOSTILE] * len(Query._fields))
    texts = dict.fromkeys(("name", "awaits", "location", "error", "traceback", "result"), HOSTILE)
    frame = CallFrame(HOSTILE, 1, HOSTILE, HOSTILE, {HOSTILE: HOSTILE})
    call = CallInfo(HOSTILE, "waiting", HOSTILE, stack=[frame], **texts)
    statuses = Reading([status_of(HOSTILE)] * 2, HOSTILE)
    calls = calls_section(query, Reading([call]), Reading(call))
    everything = overview(query, Reading({HOSTILE: []}), {HOSTILE: statuses}, {HOSTILE: Reading([call], "", 1.0)})
    for page in everything, actor_page(query, statuses, calls):
        assert rb"&quot;&gt;&lt;img src=x&gt;\x1b[2J[bold]\ud800" in page.encode()
        assert not re.search("<img|\x1b|\u202e", page)


def test_the_stuck_call_comes_first_among_thousands_and_the_filter_finds_any():
    calls = [CallInfo(f"order-{number}", "waiting", "order", location="shop.py:9") for number in range(5_000)]
    calls[4_000] = replace(calls[4_000], location="shop.py:7")

    def listed(query):
        return re.findall(r">order-(\d+)<", calls_section(query, Reading(calls), Reading()))

    assert listed(QUERY) == ["4000", "0", "1", "2", "3", "4"]
    assert len(listed(QUERY._replace(more="1"))) == 501
    assert listed(QUERY._replace(find="ORDER-4999")) == ["4999"]


def test_a_request_for_variables_does_not_carry_over_to_another_call():
    calls = [CallInfo(name, "waiting", "order") for name in "ab"]
    page = calls_section(QUERY._replace(call="a", variables="1"), Reading(calls), Reading(calls[0]))
    assert 'href="?token=token&amp;call=b"' in page


def test_a_silent_replica_is_on_no_node():
    _, lost, unknown, known = actor_page(QUERY, Reading([status_of("shop")])).split("<h3>")
    assert re.match("Lost node.*1 log copy, unreachable", lost)
    assert re.match("Unknown node.*shop/replica-1.*not responding", unknown)
    assert re.match("node-a.*2 log copies.*leader: process 0, pid 41", known)


def test_a_silent_read_is_marked_stale_is_not_repeated_and_recovers(monkeypatch):
    for constant in "WAIT_S", "REUSE_S", "SILENT_S":
        monkeypatch.setattr(readings, constant, 0)
    responses = threading.Semaphore(1)
    recent = Readings()
    recent.start(responses.acquire).done.wait()
    silent = recent.start(responses.acquire)
    assert silent.latest().value is True
    assert re.fullmatch("no response for .*; showing data from .* ago", staleness(silent.latest()))
    assert recent.start(responses.acquire) is silent
    assert not recent.wait_until_idle()
    responses.release()
    silent.done.wait()
    assert silent.latest() == Reading(True)
