"""The class of the actors in `files/5ff93e9`. Its source is stored with them."""

import rayrdma


class Ledger:
    def __init__(self, *peers):
        self.peers, self.rows, self.timers = list(peers), [], {}

    def add(self, row):
        if row is None:
            raise ValueError("no row")
        self.rows.append(row)
        return len(self.rows)

    def remind(self, row, after):
        self.timers[row] = rayrdma.send(self.add, row, after=after)

    def cancel(self, row):
        rayrdma.cancel(self.timers.pop(row))

    def forward(self, peer, method, *args):
        rayrdma.send(getattr(self.peers[peer], method), *args, then=self.add)

    @rayrdma.read
    def all(self):
        return self.rows
