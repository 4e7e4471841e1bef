"""The parts of a command hold the bytes that released versions wrote, and join to the same call."""

import random

import pytest

from rayrdma.framework.core.consensus.command_parts import join_parts, split_command
from rayrdma.framework.core.consensus.entries import Command
from rayrdma.model.regions import ENCODE, MIN_TAIL_BYTES


@pytest.mark.sampled
@pytest.mark.parametrize("method", ["add", "ƒ", "a" * 0xC6, "a" * 300, ""])
@pytest.mark.parametrize("length", [0, 300, MIN_TAIL_BYTES - 1, MIN_TAIL_BYTES, 3 * MIN_TAIL_BYTES - 10])
@pytest.mark.parametrize("size", [30, 4096, MIN_TAIL_BYTES])
def test_parts_are_slices_of_the_encoded_call(method, length, size):
    command = Command(1, 2, 2, method, random.Random(length).randbytes(length))
    data, parts = ENCODE((method, command.arguments)), [*split_command(command, size)]
    assert [part.data for part in parts] == [data[start : start + size] for start in range(0, len(data), size)]
    assert [(part.index, part.parts) for part in parts] == [(index, len(parts)) for index in range(len(parts))]
    assert join_parts([part.data for part in parts]) == (method, command.arguments)
