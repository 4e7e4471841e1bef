"""A copy of a state behaves like the original, or the state is refused with the attribute's name."""

import queue
import threading
import warnings
from dataclasses import dataclass

import numpy as np
import pandas
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rayrdma.framework.core.serde.conversion import SerializedInstance, missing_field_error
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.instance import load_state, pack_initial_state, pack_state
from rayrdma.framework.core.serde.refusals import tolerating_resources
from rayrdma.framework.core.serde.state import dump_with_code, is_smaller
from rayrdma.framework.core.serde.values import check_copyable, load
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.model.errors import UsageError
from tests.framework.core.states import TOO_DEEP


class State:
    def __init__(self, **attributes):
        vars(self).update(attributes)


def through_snapshot(value):
    machine = ActorMachine(value)
    machine.restore(machine.snapshot())
    return machine.value


def through_pool_record(value):
    return load_state(pack_state(value), type(value))


def through_creation(value):
    return load(dump_with_code(value))


def through_upgrade(value):
    assert not missing_field_error(value)
    return SerializedInstance(value, type(value)).rebuild()


@pytest.fixture(params=[through_snapshot, through_pool_record, through_creation, through_upgrade])
def copy(request):
    """Copy a state twice, in one of the ways that the framework does."""

    def copy(**attributes):
        copied = request.param(request.param(value := State(**attributes)))
        assert digest(copied) == digest(value)
        return copied

    return copy


def refusal(**attributes):
    with pytest.raises(UsageError) as error:
        check_copyable(State(**attributes), is_strict=True)
    return str(error.value)


def test_idle_locks_and_what_is_built_from_them_are_kept(copy):
    lock, jobs, done = threading.Lock(), queue.Queue(), threading.Event()
    jobs.put("a")
    done.set()
    state = copy(lock=lock, reentrant=threading.RLock(), changed=threading.Condition(lock), jobs=jobs, done=done)
    with state.changed:
        assert state.lock.locked()
        assert not lock.locked()
    with state.reentrant, state.reentrant:
        assert state.jobs.get_nowait() == "a"
    assert state.done.is_set()


@pytest.mark.parametrize("kind", [threading.Lock, threading.RLock])
def test_a_held_lock_is_refused(kind):
    with (lock := kind()):
        assert refusal(locks={"a": lock}) == (
            "State.locks['a'] cannot be copied to other replicas: it is a lock that is held; "
            "release it before the method returns"
        )


def test_a_thread_is_refused():
    assert refusal(worker=threading.Thread()).startswith("State.worker cannot be copied to other replicas: it is a thr")


slices = st.tuples(*[st.none() | st.integers(-7, 7)] * 2, st.sampled_from([1, 2, -1, -3])).map(lambda it: slice(*it))


@settings(max_examples=60)
@given(st.lists(st.tuples(slices, slices, st.booleans()), min_size=1, max_size=4), st.booleans(), st.data())
def test_writes_through_views_have_the_same_effect_on_a_copy(views, keeps_base, data):
    dtype, order = data.draw(st.sampled_from(["f8", "u1", "M8[s]"])), data.draw(st.sampled_from("CF"))
    base = np.arange(30).reshape(5, 6).astype(dtype, order=order)
    arrays = [base[rows, columns].T if flip else base[rows, columns] for rows, columns, flip in views]
    original = State(arrays=arrays + [base] * keeps_base)
    copied = through_snapshot(through_snapshot(original))
    for index in range(len(original.arrays)):
        for state in original, copied:
            state.arrays[index][...] = 100 + index
        assert [each.tolist() for each in copied.arrays] == [each.tolist() for each in original.arrays]


def test_views_keep_their_type_of_element_and_their_write_protection(copy):
    flat = np.zeros(4, np.uint16)
    state = copy(
        flat=flat, octets=flat.view(np.uint8), repeated=np.broadcast_to(flat[1], 3), wide=np.broadcast_to(flat, (2, 4))
    )
    state.flat[1] = 0x0101
    assert state.octets.tolist() == [0, 0, 1, 1, 0, 0, 0, 0]
    assert state.wide[:, 1].tolist() == [0x0101] * 2
    assert not state.wide.flags.writeable


def test_small_views_do_not_bring_their_large_base_along():
    base = np.zeros(1_000_000)
    assert is_smaller(State(first=base[:10], second=base[5:15], far=base[-10:]), 2000)


def test_columns_that_share_no_element_do_not_bring_their_matrix_along():
    matrix = np.zeros((100, 1000))
    assert is_smaller(State(first=matrix[:, 0], second=matrix[:, 1]), 3000)


def test_an_array_of_objects_that_refer_to_it_is_copied_apart_from_its_views():
    grid = np.empty((3, 3), object)
    grid.flat = [State(grid=grid) for _ in range(9)]
    with (
        tolerating_resources(),
        pytest.warns(UserWarning, match=r"^an array \(ndarray, dtype object\) in the state shares memory"),
    ):
        state = through_snapshot(State(grid=grid, row=grid[0]))
    assert state.row[1] is state.grid[0, 1]
    assert state.row[1].grid is state.grid


def test_sharing_that_cannot_be_kept_causes_a_warning():
    raw = np.zeros(3)
    with (
        tolerating_resources(),
        pytest.warns(
            UserWarning, match=r"^an array \(recarray, dtype float64\) in the state shares memory .*\.copy\(\)"
        ),
    ):
        state = through_snapshot(State(raw=raw, records=raw.view(np.recarray)))
    assert type(state.records) is np.recarray


class Link:
    def __init__(self, key, older):
        self.key, self.older, self.newer = key, older, None
        if older is not None:
            older.newer = self


@dataclass(slots=True, eq=False)
class SlotLink:
    key: int
    older: object


class ListLink:
    def __init__(self, key, older):
        self.key, self.links = key, {"older": [older]}

    older = property(lambda self: self.links["older"][0])


class CountingLink(SlotLink):
    def __getstate__(self):
        return self.key, self.older

    def __setstate__(self, state):
        self.key, self.older = state
        assert self.older is None or self.older.key == self.key - 1


def chain(kind, length):
    newest = None
    for key in range(length):
        newest = kind(key, newest)
    return newest


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Link, SlotLink, ListLink, CountingLink])
def test_a_long_chain_is_kept(copy, kind):
    newest, flat = chain(kind, TOO_DEEP), np.zeros(2)
    state = copy(newest=newest, members={newest}, flat=flat, half=flat[1:], lock=threading.Lock())
    assert state.members == {state.newest}
    assert np.shares_memory(state.flat, state.half)
    link, keys = state.newest, []
    while link is not None:
        keys.append(link.key)
        link = link.older
    assert keys == [*reversed(range(TOO_DEEP))]


@dataclass
class Item:
    price: int = 0


class Cart:
    def __init__(self, *items):
        self.items, self.total = items, sum(item.price for item in items)

    def __setstate__(self, state):
        self.__init__(*state["items"])


class Index:
    """Rebuilds a summary from a chain, whose links refer back to it."""

    def __init__(self, newest):
        self.newest, self.length, link = newest, 0, newest
        while link is not None:
            link.index, link, self.length = self, link.older, self.length + 1

    def __setstate__(self, state):
        self.__init__(state["newest"])


@pytest.mark.sampled
def test_setstate_sees_complete_objects_beside_and_above_a_long_chain(copy):
    newest, item = chain(Link, TOO_DEEP), Item(5)
    newest.key = Cart(item)
    state = copy(item=item, cart=Cart(item), index=Index(newest))
    assert (state.cart.total, state.index.newest.key.total, state.index.length) == (5, 5, TOO_DEEP)


class Owner(State):
    def __setstate__(self, state):
        vars(self).update(state)


class Bookmark:
    def __init__(self, link):
        self.link, self.key = link, link.key

    def __reduce__(self):
        return Bookmark, (self.link,)


@pytest.mark.slow
def test_no_load_code_sees_an_empty_link(copy):
    newest = chain(Link, TOO_DEEP)
    assert copy(bookmark=Bookmark(newest)).bookmark.key == TOO_DEEP - 1
    assert copy(owner=Owner(newest=newest, bookmark=Bookmark(Link(7, None)))).owner.bookmark.key == 7
    assert "a Bookmark holds a long chain, and would be loaded" in refusal(owner=Owner(bookmark=Bookmark(newest)))


@pytest.mark.sampled
def test_a_chain_in_an_array_is_kept(copy):
    assert copy(cells=np.array([chain(Link, TOO_DEEP)])).cells[0].older.key == TOO_DEEP - 2


def test_the_digest_of_a_chain_of_equal_links_notices_a_change_at_its_far_end():
    links = [None]
    for _ in range(1000):
        links.append(SlotLink(0, links[-1]))
    before, links[1].key = digest(links[-1]), 1
    assert digest(links[-1]) != before


@pytest.mark.slow
def test_deeply_nested_containers_are_refused():
    assert refusal(count=1, cells=chain(lambda key, older: (key, older), TOO_DEEP)) == (
        "State.cells cannot be copied to other replicas: it is nested too deeply; "
        "link instances of a plain class instead of nesting lists, tuples or dicts"
    )


class Job(pydantic.BaseModel):
    name: str
    tags: set[str] = set()
    _attempts: int = 0


def test_a_pydantic_model_keeps_its_private_attributes_and_which_fields_were_set(copy):
    job = Job(name="a")
    job._attempts = 2
    state = copy(job=job)
    assert (state.job, state.job._attempts, state.job.model_fields_set) == (job, 2, {"name"})


@pytest.mark.sampled
@pytest.mark.parametrize("length", [0, TOO_DEEP])
def test_pandas_objects_stay_independent_of_each_other(copy, length):
    times = pandas.date_range("2030", periods=3, tz="UTC")
    frame = pandas.DataFrame({"n": [1, 2, 3], "s": [*"abc"], "c": pandas.Categorical([*"xyx"])}, times)
    flat, item = np.zeros(2), Item()
    others = {
        "flat": flat,
        "half": flat[1:],
        "newest": chain(Link, length),
        "item": item,
        "cells": pandas.Series([item]),
    }
    state = copy(frame=frame, column=frame["n"], rows=frame[1:], all=frame[:], **others)
    assert state.cells[0] is state.item
    pandas.testing.assert_frame_equal(state.frame, frame)
    state.frame.iloc[1, 0] = 20
    assert (state.column.tolist(), state.rows["n"].tolist(), state.all["n"].tolist()) == ([1, 2, 3], [2, 3], [1, 2, 3])


@pytest.mark.sampled
@pytest.mark.parametrize("dtype", ["str", "category", "Int64", "period[D]"])
def test_a_write_to_a_frame_does_not_change_the_column_that_was_taken_from_it(copy, dtype):
    frame = pandas.DataFrame({"a": pandas.Series(["2030", "2031", "2032"]).astype(dtype)})
    state = copy(frame=frame, before=frame["a"], renamed=frame.rename(columns={"a": "b"}), tail=frame.tail(2))
    assert copy(index=pandas.Index(frame["a"])[1:]).index.tolist() == frame["a"].tolist()[1:]
    state.frame.iloc[0, 0] = state.frame.iloc[1, 0]
    assert state.before.tolist() == state.renamed["b"].tolist() == frame["a"].tolist()


def test_an_array_that_a_pandas_object_shares_causes_a_warning():
    raw = np.zeros((2, 2))
    frame = pandas.DataFrame({"a": [1, 2]})
    for state in State(raw=raw, frame=pandas.DataFrame(raw, copy=False)), State(frame=frame, a=frame["a"].to_numpy()):
        with tolerating_resources(), pytest.warns(UserWarning, match="^a pandas object in the state shares memory"):
            through_snapshot(state)


@pytest.fixture
def torch():
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return pytest.importorskip("torch", reason="needs PyTorch")


@pytest.mark.slow
def test_training_continues_identically_on_a_copy(copy, torch):
    def accumulate(state):
        state.model(torch.arange(6.0).reshape(3, 2)).square().sum().backward()

    def step(state):
        accumulate(state)
        state.optimizer.step()
        state.schedule.step()
        state.optimizer.zero_grad()

    model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.BatchNorm1d(2), torch.nn.Linear(2, 2))
    model[2].weight = model[0].weight
    optimizer = torch.optim.Adam(model.parameters())
    original = State(model=model, optimizer=optimizer, schedule=torch.optim.lr_scheduler.StepLR(optimizer, 1))
    step(original)
    accumulate(original)
    copied = copy(**vars(original))
    for state in original, copied, original, copied:
        step(state)
    assert digest(copied) == digest(original)
    assert copied.model[2].weight.tolist() == model[0].weight.tolist()


def halve_rate(optimizer, args, kwargs):
    optimizer.param_groups[0]["lr"] /= 2


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["SGD", "LBFGS"])
def test_an_optimizer_keeps_its_hooks_and_private_attributes(copy, torch, name):
    def step(state):
        def loss():
            state.optimizer.zero_grad()
            (value := state.weight.square().sum()).backward()
            return value

        state.optimizer.step(loss)
        state.schedule.step()

    weight = torch.nn.Parameter(torch.ones(2))
    optimizer = getattr(torch.optim, name)([weight], lr=0.1)
    optimizer.register_step_post_hook(halve_rate)
    original = State(weight=weight, optimizer=optimizer, schedule=torch.optim.lr_scheduler.StepLR(optimizer, 5))
    copied = copy(**vars(original))
    for state in original, copied, original, copied:
        step(state)
    assert digest(copied) == digest(original)
    assert copied.optimizer.param_groups[0]["lr"] == 0.025


def test_an_inference_tensor_stays_one(copy, torch):
    with torch.inference_mode():
        tensor = torch.ones(2)
    assert copy(tensor=tensor).tensor.is_inference()


def test_the_digest_of_a_tensor_covers_only_its_elements(torch):
    assert digest(torch.tensor([1, 2, 3])[1:]) == digest(torch.tensor([2, 3])) != digest(torch.tensor([2, 4]))


def test_tensors_and_arrays_keep_sharing_memory(copy, torch):
    flat, array = torch.zeros(4, dtype=torch.bfloat16), np.zeros(4)
    state = copy(flat=flat, half=flat[2:], array=array, tensor=torch.from_numpy(array[1:]), empty=torch.zeros(0, 2))
    state.half += 1
    state.tensor += 2
    assert (state.flat.tolist(), state.array.tolist()) == ([0, 0, 1, 1], [0, 2, 2, 2])
    assert (state.flat.resize_(100).shape, flat.resize_(100).shape, state.empty.shape) == ((100,), (100,), (0, 2))


def test_tensors_that_cannot_be_kept_are_refused_with_the_remedy(torch):
    prefix = "State.kept cannot be copied to other replicas: it is "
    assert refusal(kept=torch.ones(1, device="meta")).startswith(f"{prefix}a tensor on meta; store tensor.cpu()")
    assert refusal(kept=torch.ones(1, requires_grad=True) * 2).endswith("autograd graph; store tensor.detach()")
    with pytest.raises(UsageError, match=f"^{prefix}a tensor on meta"):
        pack_initial_state(State(kept=torch.ones(1, device="meta")))


def test_a_stored_actor_keeps_such_a_tensor_with_a_warning(torch):
    machine = ActorMachine(State())
    machine.value.loss = torch.ones(1, requires_grad=True) * 2
    with (
        tolerating_resources(),
        pytest.warns(UserWarning, match=r"^State.loss is not copied faithfully: .*tensor.detach\(\)$"),
    ):
        machine.restore(machine.snapshot())
    assert machine.value.loss.tolist() == [2]


def test_a_text_file_that_is_open_for_reading_does_not_silently_become_a_copy_of_its_text():
    with open(__file__) as file:
        assert refusal(kept=file).startswith("State.kept cannot be copied to other replicas: it is an open file")
        with (
            tolerating_resources(),
            pytest.warns(UserWarning, match=r"^State.kept is not copied faithfully: it is an open file, .*; store"),
        ):
            pack_state(State(kept=file))


def test_the_warning_names_the_first_of_many_such_tensors_once(torch):
    state = State(history=[*range(100_000)], runs={"a": [torch.ones(1, device="meta") for _ in range(3)]})
    with (
        tolerating_resources(),
        pytest.warns(UserWarning, match=r"^State.runs\['a'\]\[0\] is not copied faithfully: .* on meta; ") as caught,
    ):
        pack_state(state)
    assert len({str(warning.message) for warning in caught}) == 1


@pytest.mark.filterwarnings("ignore:Sparse invariant checks")
def test_a_sparse_tensor_is_kept(copy, torch):
    assert copy(kept=torch.eye(2).to_sparse()).kept.to_dense().tolist() == [[1, 0], [0, 1]]


def test_a_record_stays_linked_to_its_table(copy):
    table = np.zeros(3, [("stock", "i4"), ("price", "f8")])
    state = copy(row=table[1], table=table, alone=table.copy()[2])
    state.row["stock"] = 5
    assert (state.table["stock"].tolist(), state.alone.item()) == ([0, 5, 0], (0, 0))


@pytest.mark.parametrize("size", [16, 1 << 21])
def test_an_array_stays_linked_to_its_bytearray(copy, size):
    buffer = bytearray(size)
    words = np.frombuffer(buffer, "<u2", offset=2)
    state = copy(words=words, buffer=buffer, odd=words[1::2], alone=np.frombuffer(bytearray(8)))
    state.buffer[4] = 7
    assert (type(state.buffer), state.words[1], state.odd[0], state.alone.tolist()) == (bytearray, 7, 7, [0])
