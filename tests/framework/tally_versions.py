"""Two versions of one class, which keep the same in different ways."""

from __future__ import annotations

from typing import Any

import rayrdma


class Growing:
    def __init__(self) -> None:
        self.parts: list[bytes] = []

    def grow(self, part: bytes) -> int:
        self.parts.append(part)
        return len(self.parts)


class Counts(Growing):
    def __init__(self) -> None:
        super().__init__()
        self.counts: dict[str, int] = {}
        self.upgrades = 0

    @classmethod
    def migrate(cls, old: dict[str, Any]) -> Counts:
        counts = cls()
        counts.counts = {name: sum(pair) for name, pair in old["pairs"]}
        counts.parts = old["parts"]
        if "pairs" in old:  # the previous migration has converted this value too
            counts.upgrades = old["upgrades"] + 1
        return counts

    def add(self, name: str) -> int:
        self.counts[name] = self.counts.get(name, 0) + 1
        return self.counts[name]

    @rayrdma.read
    def count(self, name: str) -> int:
        return self.counts.get(name, 0)

    @rayrdma.read
    def upgraded(self) -> int:
        return self.upgrades


class Pairs(Growing):
    def __init__(self) -> None:
        super().__init__()
        self.pairs: list[tuple[str, tuple[int, int]]] = []
        self.upgrades = 0

    @classmethod
    def migrate(cls, old: dict[str, Any]) -> Pairs:
        pairs = cls()
        pairs.pairs = [(name, (count // 2, count - count // 2)) for name, count in old["counts"].items()]
        pairs.parts = old["parts"]
        if "counts" in old:  # the previous migration has converted this value too
            pairs.upgrades = old["upgrades"] + 1
        return pairs

    def add(self, name: str) -> int:
        counts = dict(self.pairs)
        half, rest = counts.get(name, (0, 0))
        counts[name] = half, rest + 1
        self.pairs = list(counts.items())
        return half + rest + 1

    @rayrdma.read
    def count(self, name: str) -> int:
        return sum(dict(self.pairs).get(name, (0, 0)))

    @rayrdma.read
    def upgraded(self) -> int:
        return self.upgrades
