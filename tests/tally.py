"""A minimal replicated counter, for tests that need any actor."""

import rayrdma


@rayrdma.replicated
class Tally:
    def __init__(self):
        self.count = 0

    def add(self):
        self.count += 1
        return self.count

    @rayrdma.read
    def get(self):
        return self.count
