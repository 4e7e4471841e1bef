"""A change inside a library's table, model or graph is refused, and ordinary use of one is not flagged."""

import decimal
import importlib
import io
import sys

import pytest

from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.determinism.install import installed
from rayrdma.framework.watch.hook import ProfileHook
from rayrdma.framework.watch.outside_state import Contents

pytestmark = pytest.mark.slow
pd, torch, nx, sortedcontainers = map(pytest.importorskip, ["pandas", "torch", "networkx", "sortedcontainers"])
VALUE = None


def table(rows):
    days = pd.date_range("2020", periods=rows, freq="s")
    types = {"count": "Int64", "kind": "category"}
    return pd.DataFrame(
        {"n": range(rows), "x": float("nan"), "text": "a", "day": days, "count": 1, "kind": "a"}
    ).astype(types)


class Network(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.BatchNorm1d(2))

    def forward(self, inputs):
        return self.layers(inputs)


def new_row():
    VALUE.loc[len(VALUE)] = VALUE.iloc[0]


def new_column():
    VALUE["new"] = 1


def cell(column, value):
    def change():
        VALUE.loc[2, column] = value

    return change


def analysis():
    copy = VALUE[VALUE.n > 0].copy()
    copy["new"] = copy.text.str.upper()
    copy.loc[1, "n"] = 5
    return VALUE.groupby("kind", observed=True).n.sum(), VALUE.day.dt.day, VALUE.head().to_numpy(), str(VALUE)


def inference():
    VALUE.eval().to("cpu")
    VALUE(torch.ones(2, 2)).sum().backward()


def optimizer():
    layer = torch.nn.Linear(2, 1)
    layer(torch.ones(2)).backward()
    return torch.optim.SGD(layer.parameters(), lr=0.1)


def last_weight():
    for parameter in VALUE.parameters():
        parameter.data[-1] += 1


def through_numpy():
    view = VALUE.numpy()
    view[-1] = 1


def saved_and_loaded():
    torch.save(VALUE.state_dict(), buffer := io.BytesIO())
    return torch.load(io.BytesIO(buffer.getvalue()))


def with_options():
    with pd.option_context("display.precision", 1), torch.no_grad():
        return VALUE.add(1, VALUE.divide(1, 3))


def verdict(value, function, monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "VALUE", value)
    watch = ProfileHook(Execution())
    with installed():
        watch.run(object, function, (), {})
        return watch.undo_changes() or watch._execution.effect


TABLE_CHANGES = {
    "row": new_row,
    "column": new_column,
    "number": cell("n", -1),
    "text": cell("text", "b"),
    "day": cell("day", pd.Timestamp("2021")),
    "count": cell("count", None),
    "in_a_column": lambda: VALUE.replace({"n": {2: -1}}, inplace=True),
    "in_place": lambda: VALUE.fillna({"x": 0}, inplace=True),
}
OTHER_CHANGES = {
    "series": (lambda: pd.Series([1, 2]), lambda: VALUE.update(pd.Series([3]))),
    "tensor": (lambda: torch.zeros(1000), lambda: VALUE[900:].add_(1)),
    "data": (lambda: torch.zeros(1000), lambda: VALUE.data.add_(1)),
    "end_of_data": (lambda: torch.zeros(1000), lambda: VALUE.data[900:].add_(1)),
    "last_weight": (lambda: torch.nn.Linear(100, 100), last_weight),
    "through_numpy": (lambda: torch.zeros(1000), through_numpy),
    "generator": (torch.Generator, lambda: torch.rand(1, generator=VALUE)),
    "statistics": (Network, lambda: VALUE(torch.ones(2, 2))),
    "optimizer": (optimizer, lambda: VALUE.step()),
    "graph": (lambda: nx.path_graph(1000), lambda: nx.set_node_attributes(VALUE, 1, "weight")),
}
READS = {
    "small_table": (lambda: table(3), analysis),
    "large_table": (lambda: table(5000), analysis),
    "network": (Network, inference),
    "graph": (lambda: nx.path_graph(5), lambda: (nx.shortest_path(VALUE, 0, 3), VALUE.degree[1], [*VALUE.edges])),
    "saved_to_memory": (Network, saved_and_loaded),
    "options_that_are_restored": (decimal.Context, with_options),
    "sorted_list": (lambda: sortedcontainers.SortedList(range(5000)), lambda: VALUE[2500]),
}


@pytest.mark.filterwarnings("ignore:.*inplace")
@pytest.mark.parametrize("rows", [3, 5000])
@pytest.mark.parametrize("name", TABLE_CHANGES)
def test_a_change_of_a_data_frame_is_refused(name, rows, monkeypatch):
    assert verdict(table(rows), TABLE_CHANGES[name], monkeypatch).startswith("the global VALUE")


@pytest.mark.parametrize("name", OTHER_CHANGES)
def test_a_change_of_another_object_is_refused(name, monkeypatch):
    create, change = OTHER_CHANGES[name]
    assert verdict(create(), change, monkeypatch).startswith("the global VALUE")


@pytest.mark.parametrize("name", READS)
def test_reading_one_is_neither_refused_nor_flagged(name, monkeypatch):
    create, read = READS[name]
    assert not verdict(create(), read, monkeypatch)


def test_a_lookup_in_a_large_data_frame_does_not_compare_it(monkeypatch):
    monkeypatch.setattr(Contents, "has_same_items", lambda _: pytest.fail("the table was compared"))
    assert not verdict(table(5000), lambda: (VALUE.at[5, "n"], VALUE.loc[5, "n"], VALUE.iloc[5]), monkeypatch)


def set_default_precision():
    decimal.DefaultContext.prec = 3


def set_display_option():
    pd.options.display.precision = 1


SETTINGS = {
    "the pandas option display.precision": lambda: pd.set_option("display.precision", 1),
    "the pandas option display": set_display_option,
    "PyTorch's gradient mode": lambda: torch.set_grad_enabled(False),
    "decimal.DefaultContext": set_default_precision,
}


@pytest.mark.parametrize("name", SETTINGS)
def test_a_change_of_a_librarys_setting_is_refused(name, monkeypatch):
    monkeypatch.setattr(decimal.DefaultContext, "prec", decimal.DefaultContext.prec)
    for _ in range(2):
        assert verdict(None, SETTINGS[name], monkeypatch).startswith(name)
    assert (pd.get_option("display.precision"), torch.is_grad_enabled()) == (6, True)


def test_saving_a_model_to_a_file_is_flagged(tmp_path, monkeypatch):
    model, path = Network(), tmp_path / "model"
    with path.open("wb") as file:
        for target in path, file:
            assert verdict(None, lambda target=target: torch.save(model.state_dict(), target), monkeypatch)


def test_a_librarys_store_into_its_own_object_is_only_flagged(tmp_path, monkeypatch):
    (tmp_path / "site-packages").mkdir()
    source = "import weakref\nSTATES = weakref.WeakKeyDictionary()\ndef enter(key): STATES[key] = 1"
    (tmp_path / "site-packages/weak_library.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    enter = importlib.import_module("weak_library").enter
    assert verdict(None, lambda: enter(Network), monkeypatch) == "changes a library's object in the global STATES"
