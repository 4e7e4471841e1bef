"""The parts of a command hold the bytes that released versions wrote, and join to the same call."""

import random

import pytest

from rayrdma.model.regions import ENCODE, MIN_TAIL_BYTES
from rayrdma.replication.consensus.command_parts import add_part, encoded_size, join_parts, split_command
from rayrdma.replication.consensus.entries import Command


@pytest.mark.parametrize("method", ["add", "ƒ", "a" * 0xC6, "a" * 300, ""])
@pytest.mark.parametrize("length", [0, 300, MIN_TAIL_BYTES - 1, MIN_TAIL_BYTES, 3 * MIN_TAIL_BYTES - 10])
@pytest.mark.parametrize("size", [30, 4096, MIN_TAIL_BYTES])
def test_parts_are_slices_of_the_encoded_call(method, length, size):
    command = Command(1, 2, 2, method, random.Random(length).randbytes(length))
    data, parts = ENCODE((method, command.arguments)), [*split_command(command, size)]
    assert [part.data for part in parts] == [data[start : start + size] for start in range(0, len(data), size)]
    assert [(part.index, part.parts) for part in parts] == [(index, len(parts)) for index in range(len(parts))]
    assert join_parts([part.data for part in parts]) == (method, command.arguments)
    assert encoded_size(command) == len(ENCODE(command))


def large_command(seed=0):
    return Command(1, 2, 2, "add", random.Random(seed).randbytes(3 * MIN_TAIL_BYTES))


def test_the_leader_does_not_copy_the_arguments():
    command, parts = large_command(), []
    for part in split_command(command, 50_000):
        add_part(parts, part.data)
    assert join_parts(parts)[1] is command.arguments


@pytest.mark.parametrize("seed", range(50))
def test_parts_from_any_leader_or_snapshot_join_as_they_do_on_a_follower(seed):
    rng, parts, logged = random.Random(seed), [], []
    attempts = [[*split_command(large_command(each), 30_000)] for each in (0, 0, seed % 2)]
    for alternatives in zip(*attempts, strict=True):
        data = rng.choice(alternatives).data
        logged.append(bytes(data))
        add_part(parts, rng.choice([data, data, bytes(data)]))
        assert len(parts) == len(logged)
        if rng.random() < 0.2:
            parts = [*map(bytes, parts)]  # as a snapshot stores them
    assert ENCODE(join_parts(parts)) == b"".join(logged)
