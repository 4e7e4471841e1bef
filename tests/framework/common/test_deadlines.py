"""The priority queue of deadlines."""

import math

from hypothesis import given
from hypothesis import strategies as st

from rayrdma.framework.common.deadlines import Deadlines


@given(st.lists(st.tuples(st.sampled_from(["a", "b", "c", "pop"]), st.sampled_from([1, 2, 3, math.inf]))))
def test_deadlines_behave_like_a_sorted_dict(steps):
    deadlines, model = Deadlines(), {}
    for key, time in steps:
        if key != "pop":
            deadlines.set(key, time)
            model[key] = time
        elif time < math.inf:
            expired = sorted((each for each in model if model[each] <= time), key=lambda each: (model[each], each))[:2]
            assert deadlines.pop_expired(time, 2) == expired
            model |= dict.fromkeys(expired, math.inf)
        assert deadlines.earliest() == min(model.values(), default=math.inf)
