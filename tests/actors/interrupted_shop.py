"""A shop with a method that can be interrupted halfway, as by a signal."""

import threading
from collections import UserList
from collections.abc import Callable

from tests.actors.shop import Shop

pending: UserList[Callable[[], BaseException] | None] = UserList()
"""An interrupt here is raised once, by the next `sell_two` on the main thread. None spares one execution.

This is no plain list, because a method that changes a global list gets no trial.
"""


class InterruptedShop(Shop):
    def sell_two(self):
        self.sold += 1
        if pending and threading.current_thread() is threading.main_thread() and (interrupt := pending.pop()):
            raise interrupt()
        self.sold += 1
        return self.sold

    def count(self):
        return self.sold
