"""A gateway passes a method's exception on, even if it cannot load it."""

import pickle
import sys

import pytest

from rayrdma.framework.core.serde.calls import MethodError, make_portable, pack_exception, unpack


class Declined(Exception):
    pass


def test_the_caller_gets_an_exception_whose_class_the_gateway_could_not_import(monkeypatch):
    answer = pack_exception(Declined("no money"))
    with monkeypatch.context() as gateway:
        gateway.delattr(sys.modules[__name__], "Declined")
        with pytest.raises(MethodError) as raised:
            unpack(answer)
        make_portable(raised.value, answer)
        sent = pickle.dumps(raised.value)
        assert repr(pickle.loads(sent)) == "MethodError('Declined: no money')"
    assert repr(pickle.loads(sent)) == "Declined('no money')"


def test_making_a_shared_exception_portable_again_does_not_grow_it():
    error, sizes = KeyError("shared"), set()
    for _ in range(3):
        make_portable(error)
        sizes.add(len(pickle.dumps(error)))
    assert len(sizes) == 1
