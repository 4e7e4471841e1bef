"""A read that changes the state is refused at any size."""

import collections
import dataclasses
import enum
import operator
from itertools import groupby

import pytest

import rayrdma
from rayrdma.framework.core.read_only import apparent_writes, read_checks
from rayrdma.framework.core.read_only.apparent_writes import seems_to_write
from rayrdma.framework.core.serde.calls import pack
from tests.framework.core.pool_members import LedActor

each_kind = pytest.mark.parametrize("options", [{}, {"pool": "pool"}], ids=["stand-alone", "pooled"])


@dataclasses.dataclass
class Record:
    number: int

    def touch(self):
        self.number += 1


class Interned(dict):
    def __missing__(self, word):
        self[word] = len(self)
        return self[word]


class Vocabulary:
    def __init__(self, size=2000):
        self.records = [*map(Record, range(size))]
        self.ids, self.stock = {}, collections.defaultdict(int)
        self.interned, self.tickets, self.seen = Interned(), iter(range(9)), []

    @rayrdma.read
    def id_of(self, word):
        return self.ids.setdefault(word, len(self.ids))

    @rayrdma.read
    def count(self, item):
        return self.stock[item]

    @rayrdma.read
    def visit(self, index):
        self.records[index].touch()

    @rayrdma.read
    def hide(self, word):
        operator.setitem(self.ids, word, 0)

    @rayrdma.read
    def intern(self, word):
        return self.interned[word]

    @rayrdma.read
    def draw(self, word):
        return next(self.tickets)

    @rayrdma.read
    def note(self, word):
        seen = self.seen
        seen += [word]

    @rayrdma.read
    def get(self, index):
        return self.records[index].number

    @rayrdma.read
    def page(self, start):
        numbers = []
        places = {}
        for index in range(start, start + 2):
            numbers.append(self.records[index].number)
            places[index] = len(numbers)
        return numbers

    @rayrdma.read
    def keys(self):
        return [*self.ids, *self.stock]


@pytest.mark.sampled
@each_kind
def test_a_read_that_changes_a_costly_state_is_refused_and_changes_nothing(simulated_cluster, options):
    words = rayrdma.replicated(**options)(Vocabulary).options(name="words").remote()
    hidden = [(method, "cat") for method in (words.hide, words.intern, words.draw, words.note)]
    for method, argument in (
        (words.id_of, "cat"),
        (words.id_of, "dog"),
        (words.count, "pear"),
        (words.visit, 7),
        *hidden,
    ):
        with pytest.raises(rayrdma.UsageError, match="is read-only but changes Vocabulary"):
            method(argument)
    assert (words.keys(), words.get(7)) == ([], 7)


@pytest.mark.sampled
@each_kind
def test_a_fork_finds_a_change_that_the_code_does_not_show(simulated_cluster, options, monkeypatch):
    monkeypatch.setattr(apparent_writes, "_inspect", lambda *_: (False, frozenset()))
    monkeypatch.setattr(read_checks, "find_writing_lines", lambda *_: None)
    words = rayrdma.replicated(**options)(Vocabulary).options(name="words").remote()
    assert words.get(0) == 0
    simulated_cluster.advance(5)
    words.hide("cat")
    simulated_cluster.advance(5)
    with pytest.raises(rayrdma.UsageError, match=r"hide is read-only but changes Vocabulary\.ids"):
        words.hide("dog")
    rayrdma.stop_actor(words, delete=True)  # its leader still has the first change


def test_only_a_read_that_may_write_makes_its_caller_wait():
    suspects = {name for name in ("id_of", "count", "visit", "get", "page") if seems_to_write(Vocabulary(3), name)}
    assert suspects == {"id_of", "count", "visit"}


def test_an_enum_member_in_a_record_makes_no_caller_wait():
    words = Vocabulary(1)
    words.records[0].number = enum.Enum("Status", "NEW PAID").NEW
    assert not seems_to_write(words, "get")


def guess(body):
    namespace = {}
    exec(f"class Table:\n def look(self, key):\n  {body}", namespace)
    return seems_to_write(namespace["Table"](), "look")


@pytest.mark.parametrize(
    "body",
    [
        "rows = self.rows; rows += [key]",
        "rows = self.index[key]; rows += [key]",
        "for rows in self.index.values(): rows += key",
        "rows = self.index.get(key) or []; rows.append(key)",
        "rows = []; (self.rows if key else rows).append(key)",
        "rows = []; self.index[len(rows)] = rows",
        "self.keys.difference_update(*key)",
        "super().register(key)",
        "key += [1]",
    ],
)
def test_a_change_is_suspected_in_the_bytecode_of_each_python(body):
    assert guess(body)


@pytest.mark.parametrize("step", ["total += row", "rows.append(row)", "index[row] = key"])
def test_a_change_of_a_local_value_is_not_suspected(step):
    assert not guess(f"total = 0; rows = []; index = {{}}\n  for row in self.rows: {step}")


events = []


class Observed:
    def __getstate__(self):
        events.append("copy")
        return {}

    @rayrdma.read
    def look(self):
        events.append("read")


def test_a_leader_counts_as_executing_while_it_copies_its_state_for_a_read(monkeypatch):
    # Otherwise its silence would cause a failover. The read itself may hang, and is therefore not excused.
    sessions = LedActor(Observed).sessions
    monkeypatch.setattr(sessions, "is_cheap", lambda actor: True)
    monkeypatch.setattr(sessions._markers, "start_call", lambda *args: events.append("("))
    monkeypatch.setattr(sessions._markers, "end_call", lambda: events.append(")"))
    events.clear()
    sessions.read("look", pack(()))
    assert [event for event, _ in groupby(events)] == ["(", "copy", ")", "read", "(", "copy", ")", "read"]
