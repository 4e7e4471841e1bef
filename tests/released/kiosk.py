"""The actor that `store_kiosk.py` stores. Its module gets other actors at import."""

import rayrdma

till = rayrdma.get_actor("till")
try:
    inspector = rayrdma.get_actor("inspector")
except ValueError:
    inspector = None


def report(item):
    (inspector or till).append.remote(item)
    return till


class Kiosk:
    def __init__(self):
        self.sold = []
        self.tills = set()

    def sell(self, item):
        self.tills.add(report(item))
        self.sold.append(item)

    def all(self):
        return self.sold, len(self.tills)
