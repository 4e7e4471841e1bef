"""A shop with a method that can be interrupted halfway, as by a signal."""

import threading
from collections.abc import Callable

from tests.framework.shop import Shop

pending: list[Callable[[], BaseException] | None] = []
"""An interrupt here is raised once, by the next `sell_two` on the main thread. None spares one execution."""
_cache = pending
"""The method uses this name, because the leader would undo the change of any other global."""


class InterruptedShop(Shop):
    def sell_two(self):
        self.sold += 1
        if _cache and threading.current_thread() is threading.main_thread() and (interrupt := _cache.pop()):
            raise interrupt()
        self.sold += 1
        return self.sold

    def count(self):
        return self.sold
