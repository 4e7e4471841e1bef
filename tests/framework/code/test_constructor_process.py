"""What a constructor sees and sets in the creator's process holds in the methods, or the creation is refused."""

import contextlib
import csv
import enum
import os
import sys
import threading
from dataclasses import dataclass
from unittest import mock

import numpy as np
import pandas as pd
import pytest

import rayrdma
from rayrdma.framework.code.library_options import read_options
from rayrdma.framework.construction.constructor import construct

MODEL = None


@dataclass(frozen=True)
class Key:
    part: object


class Stage(enum.Enum):
    NEW = 1


class Running:
    def __init__(self, function):
        self.result = function()


def run(function, env_vars=None):
    return construct(Running, (function,), {}, env_vars).result


@pytest.mark.parametrize("value", ["page", b"page", (1, "page"), Key("page"), (Key("page"),), Stage.NEW, object()])
def test_a_hash_that_differs_between_processes_is_refused(value):
    with pytest.raises(rayrdma.UsageError, match=r"^Running.__init__ calls hash\(\) on a .* zlib\.crc32"):
        run(lambda: hash(value) % 64)


def test_other_uses_of_hash_are_allowed():
    def check_hashable():
        hash("page")

    assert run(lambda: [hash(5), hash((1, 2.5)), hash(Key(3))]) == [5, hash((1, 2.5)), hash(Key(3))]
    assert run(lambda: {Key("page"): {Stage.NEW}}) == {Key("page"): {Stage.NEW}}
    run(check_hashable)


def test_a_constructor_may_keep_the_function(world):
    class Sharded:
        def __init__(self):
            self.function = hash

        def shard(self, key):
            return self.function(key)

    assert rayrdma.replicated(Sharded).remote().shard(7) == 7


@pytest.mark.parametrize(
    ("change", "name"),
    [
        (lambda: os.environ.setdefault("SHOP_MODE", "fast"), "SHOP_MODE in os.environ"),
        (lambda: os.chdir("/"), "the working directory"),
        (lambda: sys.setrecursionlimit(12_345), "the recursion limit"),
        (lambda: csv.field_size_limit(5), "the limit on a CSV field's size"),
        (lambda: np.set_printoptions(precision=2), "NumPy's print options"),
        (lambda: pd.set_option("display.max_rows", 3), "the pandas option display.max_rows"),
    ],
)
def test_a_change_of_the_process_is_refused_and_undone(change, name):
    def read():
        return dict(os.environ), os.getcwd(), {name: option.value for name, option in read_options().items()}

    before = read()
    with pytest.raises(rayrdma.UsageError, match=f"^Running.__init__ changes {name}, but runs in this process"):
        run(change)
    assert read() == before


def test_a_change_that_the_methods_have_too_or_that_is_temporary_is_allowed(tmp_path):
    def change_temporarily():
        with mock.patch.dict(os.environ, SHOP_MODE="fast"), contextlib.chdir(tmp_path):
            pass

    run(lambda: os.environ.update(SHOP_MODE="fast"), {"SHOP_MODE": "fast"})
    run(change_temporarily)


def test_another_thread_may_change_a_variable_meanwhile(monkeypatch):
    thread = threading.Thread(target=monkeypatch.setenv, args=("SHOP_MODE", "fast"))
    run(lambda: (thread.start(), thread.join()))


class Loading:
    def __init__(self):
        global MODEL
        MODEL = [1]

    def predict(self):
        return MODEL


def test_a_global_that_only_the_constructor_sets_is_refused():
    with pytest.raises(rayrdma.UsageError, match=r"changes the global MODEL, .* keep that value in self"):
        construct(Loading, (), {})
    assert MODEL is None


def test_a_constructor_that_a_script_calls_at_its_top_level_is_checked_too():
    class Spread:
        def __init__(self):
            self.bucket = hash("page") % 64

    with pytest.raises(rayrdma.UsageError, match=r"calls hash\(\) on a str"):
        exec("construct(Spread, (), {})", {"construct": construct, "Spread": Spread})
