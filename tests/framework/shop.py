"""A class of an object. Its module is stored, too, so it is small."""

from __future__ import annotations


class Shop:
    def __init__(self) -> None:
        self.sold = 0

    def sell(self, number: int) -> int:
        self.sold += number
        return self.sold


def next_version() -> type:
    class Shop:
        sold: int

        def count(self) -> int:
            return -self.sold

    return Shop
