"""The clock for timeouts and heartbeats, which a user's test cannot stop.

freezegun replaces ``time.monotonic`` wherever a module refers to it, and a timeout on that clock would never expire.
"""

import time
from functools import partial

monotonic = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
"""Return what `time.monotonic` normally does."""
monotonic_ns = partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC)
