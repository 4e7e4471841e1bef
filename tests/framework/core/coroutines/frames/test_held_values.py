"""What ordinary code holds across an await is no blocker, and continues as if its frames had never been copied."""

import array
import asyncio
import collections
import contextvars
import gc
import hashlib
import itertools
import sys
from pathlib import Path
from types import MappingProxyType, ModuleType

import pytest

import rayrdma
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.frames.stand_ins import StandIns
from rayrdma.framework.core.serde import context_variables
from rayrdma.framework.core.serde.awaitables import loading_into
from tests.framework.core.coroutines.driver import Driven
from tests.framework.core.coroutines.frames import held_values
from tests.framework.core.coroutines.frames.held_values import Holder, pause
from tests.framework.core.coroutines.frames.test_frames import frames_only, restore_from_frames  # noqa: F401

pytestmark = [pytest.mark.versions, pytest.mark.usefixtures("frames_only")]
UNCOPYABLE_GLOBAL = hashlib.sha256()


def finish(actor, ticket, at_each_wait=restore_from_frames):
    while ticket not in actor.table.results:
        at_each_wait(actor)
        actor.sleep(1.01)
    return actor.result(ticket)


def result_of(function, *args, at_each_wait=restore_from_frames):
    actor = Driven(Holder)
    return finish(actor, actor.start("run", function, *args), at_each_wait)


def evaluate(source, **names):
    return eval(
        source, {**vars(collections), **vars(itertools), "array": array.array, "Proxy": MappingProxyType, **names}
    )


async def loops(self, container, iterables, change):
    """Take some items from each iterable, also past its end, and change their container on the way."""
    self.items = evaluate(container)
    iterators = [iter(evaluate(each, items=self.items)) for each in iterables]
    taken = [[] for _ in iterators]
    for step in range(8):
        await pause()
        for iterator, results in zip(iterators, taken, strict=True):
            try:
                results.append(next(iterator, "end"))
            except RuntimeError as error:
                results.append(str(error))
        if step == 1:
            evaluate(change, items=self.items)
    return dict(zip(iterables, taken, strict=True))


def check_loops(*args):
    expected = result_of(loops, *args, at_each_wait=id)
    assert result_of(loops, *args) == expected
    return expected


VIEWS = ["items", "items.keys()", "items.values()", "items.items()"]
REVERSED_VIEWS = [f"reversed({view})" for view in VIEWS]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("container", "others"),
    [
        ("OrderedDict(a=1, b=2, c=3, d=4)", [*REVERSED_VIEWS, "Proxy(items).items()", "reversed(Proxy(items))"]),
        ("defaultdict(list, a=1, b=2, c=3, d=4)", [*REVERSED_VIEWS, "Proxy(items).values()"]),
        ("Counter(a=1, b=2, c=3, d=4)", [*REVERSED_VIEWS, "items.elements()"]),
        ("ChainMap(dict(c=3, d=4), dict(a=1, b=2))", []),
        ("UserDict(a=1, b=2, c=3, d=4)", []),
    ],
)
def test_a_loop_follows_its_mapping(container, others):
    iterables = [*VIEWS, *others, "enumerate(items.values(), 1)", "zip(items, items.values(), strict=True)"]
    taken = check_loops(container, iterables, "items.__setitem__('a', 8), items.__setitem__('d', 9)")
    assert taken["items.values()"][:5] == [1, 2, 3, 9, "end"]


ADAPTERS = [
    *("items", "reversed(items)", "enumerate(items)", "zip(items, 'abc')", "map(str, items)", "filter(None, items)"),
    *("accumulate(items, max, initial=2)", "accumulate(items)", "chain('a', items)", "compress(items, cycle([0, 1]))"),
    *("chain.from_iterable(zip(items, count()))", "count(0.5, 2)", "cycle(islice(items, 3))", "islice(items, 1, 9, 2)"),
    *("dropwhile(lambda n: n % 2, items)", "takewhile(lambda n: n != 3, items)", "filterfalse(callable, items)"),
    *("pairwise(items)", "repeat(1, 3)", "starmap(pow, enumerate(items))", "zip_longest('a', items, fillvalue=0)"),
    *("product('ab', 'aba')", "product(items, ())", "combinations(items, 2)", "permutations('aab', 2)"),
    "combinations_with_replacement('abc', 2)",
    "((key, each) for key, group in groupby(items, lambda n: n // 3) for each in group)",
    "([*group] for (_, group), _ in pairwise(groupby(items)))",
    *["batched(items, 1)", "batched(items, 3)"] * (sys.version_info >= (3, 12)),
]


@pytest.mark.slow
@pytest.mark.parametrize("container", ["deque({}, 9)", "list({})", "array('i', {})", "bytearray({})", "UserList({})"])
def test_a_loop_follows_its_sequence_also_through_itertools(container):
    taken = check_loops(container.format([1, 2, 3, 4]), ADAPTERS, "items.__setitem__(0, 8), items.__setitem__(3, 9)")
    assert taken["pairwise(items)"][:4] == [(1, 2), (2, 3), (3, 9), "end"]


@pytest.mark.sampled
@pytest.mark.parametrize("size", [2, 4])
@pytest.mark.parametrize(
    ("container", "change"),
    [
        ("OrderedDict.fromkeys", "items.move_to_end(0)"),
        ("OrderedDict.fromkeys", "items.popitem()"),
        ("deque", "items.rotate()"),
        ("deque", "items.pop()"),
    ],
)
def test_a_loop_notices_a_change_from_before_the_copy(container, change, size):
    iterables = ["islice(items, None)", "islice(reversed(items), None)"]  # as a for loop does, these end at an error
    taken = check_loops(f"{container}(range({size}))", iterables, change)
    assert size == 2 or all("mutated during iteration" in results[2] for results in taken.values())


EXPECTED = {
    "sets_variables": ([0, 1, 2, 3, 4], [None] * 5),
    "resets_tokens": ["b", "RuntimeError", "ValueError", "unset", "a", "RuntimeError"],
    "logs": ("17 ann: paid", {"shop": 1}),
    "retries": (["bob"] * 3, "[OSError(1), OSError(2)]"),
    "uses_exit_stacks": ([True, "closed", "bob", "KeyError", "unset"], False),
}


def load_module(monkeypatch, name):
    module = ModuleType(name)
    monkeypatch.setitem(sys.modules, name, module)
    exec(Path(held_values.__file__).read_text(), vars(module))
    return module


@pytest.mark.slow
@pytest.mark.parametrize("method", EXPECTED)
def test_the_values_of_a_module_are_copied(method):
    actor = Driven(Holder)
    assert finish(actor, actor.start(method)) == EXPECTED[method]


def test_discarding_a_coroutine_leaves_no_cleanup_to_the_garbage_collector(monkeypatch):
    monkeypatch.setattr(sys, "unraisablehook", (ignored := []).append)
    for waits in range(5):
        actor = Driven(Holder)
        actor.start("uses_exit_stacks")
        actor.sleep(1.01 * waits)
        actor.machine.close()
    del actor
    gc.collect()
    assert not ignored


@pytest.mark.parametrize("method", EXPECTED)
@pytest.mark.slow
def test_the_values_of_a_script_are_copied_to_a_process_without_it(monkeypatch, method):
    def restore_elsewhere(actor):
        assert not actor.blockers(), actor.machine.obstacles
        snapshot = actor.machine.snapshot()
        monkeypatch.setattr(context_variables, "_SCRIPT_VARIABLES", {})
        monkeypatch.setattr(context_variables, "_SCRIPT_KEYS", {})
        actor.restore(snapshot)

    with monkeypatch.context() as patched:
        actor = Driven(load_module(patched, "__main__").Holder)
    assert finish(actor, actor.start(method), restore_elsewhere) == EXPECTED[method]


def test_frames_whose_variable_is_gone_load_so_that_they_can_be_dropped(monkeypatch):
    actor = Driven(Holder)
    actor.start("sets_variables")
    assert not actor.blockers()
    monkeypatch.delattr(held_values, "TRACING")
    stand_ins = StandIns(replaces_all=True)
    with loading_into(ReplicatedLoop()):
        stand_ins.load(actor.machine.image().state)
    assert "Holder.sets_variables" in [frame.name for frame in stand_ins.frames]


@pytest.mark.slow
def test_the_variable_of_a_local_class_is_copied():
    class Local:
        variable = contextvars.ContextVar("local", default=0)

        async def run(self):
            token = self.variable.set(1)
            await pause()
            return self.variable.get(), self.variable.reset(token), self.variable.get()

    actor = Driven(Local)
    assert finish(actor, actor.start("run")) == (1, None, 0)


@held_values.retried
@held_values.slow_request("bob")
async def uses_a_global(self):
    await self.flaky()
    return UNCOPYABLE_GLOBAL.name


def test_a_decorated_function_keeps_the_globals_of_its_module():
    assert result_of(uses_a_global)[0] == "sha256"


async def retries_with_tenacity(self, is_decorator):
    import tenacity

    options = {"wait": tenacity.wait_exponential(), "stop": tenacity.stop_after_attempt(3)}
    if is_decorator:
        flaky = tenacity.retry(**options)(Holder.flaky)
        await flaky(self)
        return len(self.log), flaky.statistics["idle_for"]
    self.retrying = tenacity.AsyncRetrying(**options)
    async for attempt in self.retrying:
        with attempt:
            await self.flaky()
    return len(self.log), self.retrying.statistics["idle_for"]


@pytest.mark.parametrize("is_decorator", [True, False])
def test_tenacity_continues_its_attempts(is_decorator):
    pytest.importorskip("tenacity")
    assert result_of(retries_with_tenacity, is_decorator) == (3, 1 + 2)


async def traces(self):
    from opentelemetry import baggage, context, trace

    token = context.attach(baggage.set_baggage("order", "17"))
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(5, 6, is_remote=True))):
        with trace.get_tracer("shop").start_as_current_span("order") as span:
            await pause()
            assert trace.get_current_span() is span
        await pause()
        inside = trace.get_current_span().get_span_context().span_id, baggage.get_baggage("order")
    context.detach(token)
    return *inside, dict(context.get_current())


@pytest.mark.slow
def test_the_spans_of_opentelemetrys_api_continue_in_a_process_with_other_keys(monkeypatch, caplog):
    propagation = pytest.importorskip("opentelemetry.trace.propagation")

    def restore_elsewhere(actor):
        assert not actor.blockers(), actor.machine.obstacles
        monkeypatch.setattr(propagation, "_SPAN_KEY", propagation.create_key("current-span"))
        actor.restore()

    assert result_of(traces, at_each_wait=restore_elsewhere) == (6, "17", {})
    assert not caplog.records


async def records_a_span(self, ends_first):
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider

    provider = TracerProvider(resource=Resource({}), shutdown_on_exit=False)
    with provider.get_tracer("shop").start_as_current_span("order"):
        if not ends_first:
            await pause()
    return await asyncio.sleep(1, "done")


def evict(actor):
    actor.machine.force_base(actor.moment(), "of a test")


def test_a_span_of_opentelemetrys_sdk_is_refused_with_a_remedy_that_works():
    pytest.importorskip("opentelemetry.sdk.trace")
    with pytest.raises(rayrdma.CallCancelled, match=r"OpenTelemetry's SDK\); end the span before the await"):
        result_of(records_a_span, False, at_each_wait=evict)
    assert result_of(records_a_span, True) == "done"


@pytest.mark.slow
def test_a_variable_that_nothing_names_is_refused():
    async def sets(self):
        contextvars.ContextVar("stray").set(1)
        await pause()

    with pytest.raises(rayrdma.CallCancelled, match=r"variable stray\); define it at the top of a module or a class"):
        result_of(sets, at_each_wait=evict)
