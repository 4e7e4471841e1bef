"""Bindings to the C kernels of a batch run: random draws, the winner at each consensus object, and message reception.

*Randomness.* A draw is a hash of the seed, the purpose, the phase and the process. Any shard can therefore compute it
at any time, in C or from Python, and no generator state has to be stored or sent.

*Reception* takes most of the time. With n = 100,000, each of 30,000 survivors receives about 4,000 messages that each
carry votes on behalf of 17 processes: 2 x 10^9 votes per phase. A receiver records votes in three bit sets of 12.5 KB,
one per value, and a vote is encoded as the index of its bit. Setting a bit does not update a count. The bits are
recounted only when the messages since the last count could have supplied all the missing votes, and only the last few
messages are counted vote by vote. Messages are scattered over several megabytes, so they are prefetched.

The functions in `kernels.c` validate nothing, so these wrappers must pass arrays of the right types and sizes. The GIL
is released during the calls.
"""

from __future__ import annotations

import ctypes
from pathlib import Path

import numpy as np
import numpy.typing as npt

UNSURE = 2
"""The paper's '?' vote, as in `protocols.ben_or`. A vote is 0, 1 or this value."""
NO_VOTE = 3
"""The placeholder value of a consensus object that was never used, because no process with access to it is alive."""

FIRST, ARRIVAL, COIN, COMMON_COIN, INPUT, SURVIVOR, REACHED = range(7)
"""The purposes of random draws. Each purpose has its own independent random numbers."""

Votes = npt.NDArray[np.int8]
Numbers = npt.NDArray[np.int32]
Pointers = npt.NDArray[np.int64]

_kernels = ctypes.CDLL(str(Path(__file__).with_name("_kernels.abi3.so")))
_NUMBER = ctypes.c_int64
_VOTES, _NUMBERS, _POINTERS, _WORDS = (
    np.ctypeslib.ndpointer(kind, flags="C") for kind in (np.int8, np.int32, np.int64, np.uint64)
)
_kernels.draw.restype, _kernels.first_of.restype = ctypes.c_uint64, _NUMBER
_kernels.draw.argtypes = _kernels.first_of.argtypes = [_NUMBER] * 4
_kernels.draws.argtypes = [*[_NUMBER] * 3, _NUMBERS, _NUMBER, _WORDS]
_kernels.arrivals.argtypes = [*[_NUMBER] * 3, _NUMBERS, _NUMBER]
_kernels.agree.argtypes = [*[_NUMBER] * 3, _POINTERS, _NUMBERS, _VOTES, _VOTES, _NUMBER]
_kernels.hear.argtypes = [
    *[_NUMBER] * 2, _NUMBERS, _NUMBER, _POINTERS, _NUMBER, _NUMBERS, *[_NUMBER] * 2, *[_NUMBERS] * 3, _WORDS,
    *[_NUMBERS] * 2,
]  # fmt: skip


def draw(seed: int, purpose: int, phase: int, process: int) -> int:
    """Return 64 pseudo-random bits, determined by the seed, the purpose, the phase (or round) and the process."""
    drawn: int = _kernels.draw(seed, purpose, phase, process)
    return drawn


def first_of(seed: int, phase: int, object: int, members: int) -> int:
    """Return which live user of a consensus object accesses it first, as an index below ``members``."""
    first: int = _kernels.first_of(seed, phase, object, members)
    return first


def draws(seed: int, purpose: int, phase: int, processes: Numbers) -> npt.NDArray[np.uint64]:
    """Return the result of `draw` for each of ``processes``."""
    words = np.empty(len(processes), np.uint64)
    _kernels.draws(seed, purpose, phase, processes, len(processes), words)
    return words


def arrivals(seed: int, phase: int, process: int, senders: int) -> Numbers:
    """Return the order in which the messages of a phase arrive at a process, as a permutation of range(senders)."""
    order = np.arange(senders, dtype=np.int32)
    _kernels.arrivals(seed, phase, process, order, senders)
    return order


def agree(seed: int, phase: int, first: int, pointers: Pointers, members: Numbers, votes: Votes) -> Votes:
    """Return the value of each consensus object in a range: the vote of the user that accesses it first.

    Args:
        first: the process whose memory holds the first object of the range.
        pointers: the offset in ``members`` at which each object's live users start.
        members: the live users of all objects, as indices into ``votes``.
        votes: the vote of each live process.
    """
    agreed = np.empty(len(pointers) - 1, np.int8)
    _kernels.agree(seed, phase, first, pointers, members, votes, agreed, len(agreed))
    return agreed


def hear(
    seed: int, phase: int, receivers: Numbers, pointers: Pointers, codes: Numbers, words: int, need: int
) -> tuple[Numbers, Numbers, Numbers]:
    """Deliver messages to each receiver in its own random order, until they represent ``need`` processes or run out.

    Args:
        receivers: the process ids of the receivers.
        pointers: the offset in ``codes`` at which each sender's message starts.
        codes: the votes of all messages. Vote v on behalf of process q is encoded as q + 64 x ``words`` x v.
        words: the number of 64-bit words in a bit set with one bit per process.

    Returns:
        Three arrays with an entry per receiver: the number of messages that it received, the number of processes that
            they represent, and how many of those processes vote 0, 1 and `UNSURE`.
    """
    senders = len(pointers) - 1
    taken, represented = np.empty((2, len(receivers)), np.int32)
    counts = np.empty((len(receivers), 3), np.int32)
    bits, order, swapped = (
        np.empty(3 * words, np.uint64),
        np.arange(senders, dtype=np.int32),
        np.empty(senders, np.int32),
    )
    _kernels.hear(
        seed, phase, receivers, len(receivers), pointers, senders, codes, words, need, taken, represented, counts,
        bits, order, swapped,
    )  # fmt: skip
    return taken, represented, counts
