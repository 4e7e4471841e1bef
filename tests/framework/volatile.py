"""An actor whose calls depend on the version of a library. An environment variable stands for that version."""

import os
import threading

LIBRARY = "RAYRDMA_TEST_LIBRARY"
if os.environ.get(LIBRARY) == "missing":
    raise ModuleNotFoundError("No module named 'library'")


def library_factor():
    if (version := os.environ[LIBRARY]) == "gone":
        raise AttributeError("the library has no such function")
    if version == "crashes":
        os._exit(7)
    return int(version)


class Declined(Exception):
    def __init__(self, card, reason):
        super().__init__(f"{card}: {reason}")
        self.card = card


class Unloadable:
    def __reduce__(self):
        return int, ("not a number",)


class Volatile:
    def __init__(self):
        self.rows = []

    def add(self, row):
        self.rows.append(row)

    def scale(self, number):
        self.rows.append(number * library_factor())

    def process_id(self):
        return os.getpid()

    def names(self):
        return {"ada", "bob", "cyd", "dee"}

    def fail_with_address(self):
        raise KeyError(object())

    def decline(self):
        self.rows.append(Declined("visa", "no money"))

    def charge(self, card):
        raise Declined(card, "no money")

    def spoil(self, how):
        self.rows.append(threading.local() if how == "unpicklable" else Unloadable())

    def rows_now(self):
        return self.rows

    def count(self):
        return len(self.rows)
