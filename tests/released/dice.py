"""An actor that draws from the log's generator. 5ff93e9 has stored its calls, but no snapshot after them."""

import rayrdma


class Dice:
    def __init__(self):
        self.rolls = []

    def roll(self):
        self.rolls.append([rayrdma.random().random(), rayrdma.random().randrange(10**6), rayrdma.now()])
        return self.rolls[-1]
