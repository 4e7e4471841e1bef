"""The door of a process, whose threads wait and receive beside each other."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

from rayrdma.transports.local_socket import LocalSocket, LocalSocketClient

ROUNDS = 3_000


@pytest.mark.slow
def test_who_waits_takes_nothing_from_who_receives(tmp_path: Path) -> None:
    """Else the same event would be taken twice, and the second time there is nothing behind it."""
    door = LocalSocket(str(tmp_path / "1.door"), first=0)
    over = threading.Event()

    def wait() -> None:
        while not over.is_set():
            door.wait(0.001)

    waiting = threading.Thread(target=wait)
    waiting.start()
    try:
        for number in range(ROUNDS):
            door.ring()
            caller = LocalSocketClient(str(tmp_path / "1.door"))
            caller.send((number, "hello"))  # type: ignore[arg-type]
            while (envelope := door.receive()) is None:
                pass
            assert envelope.sender == number
            caller.close()
    finally:
        over.set()
        waiting.join()
        door.close()


def test_a_long_message_waits_for_who_is_busy(tmp_path: Path) -> None:
    door = LocalSocket(str(tmp_path / "1.door"), first=0)
    caller, message = LocalSocketClient(str(tmp_path / "1.door")), bytes(5_000_000)
    with ThreadPoolExecutor(1) as thread:
        sent = thread.submit(caller.send, message)  # type: ignore[arg-type]
        while (envelope := door.receive()) is None:
            pass
        sent.result()
    assert msgspec.msgpack.decode(envelope.payload) == message
    caller.close()
    door.close()


@pytest.mark.parametrize(("count", "size"), [(2_000, 4), (5, 1_000_000)])
def test_nothing_is_lost_and_nobody_waits_where_the_kernel_has_no_room(tmp_path: Path, count: int, size: int) -> None:
    """One thread is both ends, so each of them is busy while the other one sends."""
    door = LocalSocket(str(tmp_path / "1.door"), first=0)
    caller = LocalSocketClient(str(tmp_path / "1.door"))
    messages, answers = [number.to_bytes(size) for number in range(count)], []

    def echo() -> None:
        while (message := door.take()) is not None:
            door.send(0, 0, 0, msgspec.Raw(message[1]))

    for message in messages:
        while not caller.offer(message):
            echo()
    for _ in range(2 * count + 200):
        echo()
        if answer := caller.receive(0):
            answers.append(msgspec.msgpack.decode(answer))
    caller.close()
    door.close()
    assert answers == messages
