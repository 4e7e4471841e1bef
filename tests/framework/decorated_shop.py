"""A class that is not what its module has under its name, so it is pickled whole."""

from __future__ import annotations

import rayrdma
from tests.framework import shop


@rayrdma.replicated
class Shop(shop.Shop):
    def sell(self, number: int) -> int:
        return super().sell(number)
