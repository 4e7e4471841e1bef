"""A shop with a method that is interrupted halfway when it runs on the main thread, as by a signal."""

import threading

from tests.actors.shop import Shop


class InterruptedShop(Shop):
    def sell_two(self, interrupt):
        self.sold += 1
        if threading.current_thread() is threading.main_thread():
            raise interrupt
        self.sold += 1
        return self.sold

    def count(self):
        return self.sold
