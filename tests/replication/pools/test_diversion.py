from rayrdma.replication.pools.member_table import NotHere, is_diversion
from rayrdma.replication.serde.calls import pack_exception


def test_only_the_pools_own_exception_is_a_diversion():
    unpicklable = type("NotHere", (Exception,), {})(each for each in ())
    errors = NotHere(is_diverted=True), NotHere(), unpicklable
    assert [is_diversion(pack_exception(error)) for error in errors] == [True, False, False]
