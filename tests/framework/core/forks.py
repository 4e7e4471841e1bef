"""Real forks whose results a test can delay or lose, and a large value that counts how often it is pickled."""

from rayrdma.framework.common.forked_call import fork_call
from rayrdma.framework.core.state_machine.background_copy import MIN_BACKGROUND_BYTES


class Ballast:
    """``pickles`` counts only the copies in this process, because a child changes its own counter."""

    pickles = 0

    def __getstate__(self):
        Ballast.pickles += 1
        return {"data": bytes(MIN_BACKGROUND_BYTES)}


class Forks:
    """A `Host.fork`. Each result arrives after ``polls`` polls. ``failure`` is "no fork", "failed child" or None."""

    def __init__(self, polls=5, failure=None):
        self.polls, self.failure, self.count = polls, failure, 0

    def __call__(self, function, _):
        if self.failure == "no fork":
            return None
        self.count += 1
        return _Delayed(fork_call(bytes if self.failure else function, 60), self.polls)


class _Delayed:
    def __init__(self, call, polls):
        self._call, self._polls, self.result = call, polls, call.result

    def poll(self):
        self._polls -= 1
        return self.wait() if self._polls < 0 else None

    def wait(self):
        self._polls = 0
        return self._call.wait()
