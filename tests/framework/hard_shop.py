"""A shop that can be made to wait, and sends to itself."""

import threading

import rayrdma
from tests.framework.shop import Shop

door = threading.Lock()


class HardShop(Shop):
    def enter(self):
        with door:
            pass

    def remind(self):
        rayrdma.send(self.sell, 1)
