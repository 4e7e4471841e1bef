"""A real signal at any moment of a ``with`` statement leaves its lock free."""

import signal
import threading

from rayrdma.interrupts import InterruptSafe


class Interrupted(Exception):
    pass


def interrupt(*_):
    raise Interrupted


def is_locked_after_a_signal():
    lock = threading.Lock()
    guard = InterruptSafe(lock)
    try:
        signal.setitimer(signal.ITIMER_REAL, 1e-4)
        while True:
            with guard:
                assert lock.locked()
    except Interrupted:
        return lock.locked()


def test_a_signal_never_leaves_the_lock_held():
    previous = signal.signal(signal.SIGALRM, interrupt)
    try:
        assert not any(is_locked_after_a_signal() for _ in range(500))
    finally:
        signal.signal(signal.SIGALRM, previous)
