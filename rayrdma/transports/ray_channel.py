"""The ray-channel transport: memory operations and messages as calls between Ray actors, on any nodes.

It is the last fallback, so it opens no port and uses only Ray's stable API. Ray passes a long frame through its object
store. Whoever has an actor's handle can call it in any way, so the sender that a call names is trusted.

A link has one numbered call in flight, because an actor with several threads executes calls in any order. Ray repeats a
call whose connection has broken, and the receiver executes each number once.

Threads and locks: a `RayServer` serves any threads. Any other object has one user at a time.
"""

from __future__ import annotations

import threading
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from functools import partial
from queue import SimpleQueue
from typing import Any

import msgspec
from ray.exceptions import RayError, RayTaskError

from rayrdma.model.regions import ENCODE

from .links import HIGH_WATER_MARK, Frame, Inbox, Outbox
from .service import FrameHandler, OperationSequence

CHANNEL = "ray-channel"
MESSAGE_BATCH_BYTES = 1 << 20
"""A batch of messages ends with the frame that takes it past this size."""
FULL_POLL_INTERVAL_S = 0.02
"""How often a sender checks whether a full inbox has space again."""

Send = Callable[[bytes], Any]
"""Passes a frame to `RayServer.apply` in another actor, and returns the ObjectRef of the reply."""

_decode_batch = msgspec.msgpack.Decoder(tuple[int, list[msgspec.Raw]]).decode
_decode_receipt = msgspec.msgpack.Decoder(tuple[int, bool]).decode


def sender(method: Any, *arguments: Any) -> Send:
    """Return a function that calls an actor's method with these arguments and a frame, until the actor has died."""
    return partial(method.options(max_task_retries=-1).remote, *arguments)


class RayServer:
    """The receiving end of an actor's links. ``handler_of`` returns the handler for the frames of a sender."""

    def __init__(self, handler_of: Callable[[int], FrameHandler]) -> None:
        self._handler_of = handler_of
        self._links: dict[int, tuple[threading.Lock, OperationSequence]] = {}

    def apply(self, host: int, frame: bytes) -> bytes | None:
        """Execute a sender's request unless it is a duplicate, and return the reply."""
        if host not in self._links:
            self._links.setdefault(host, (threading.Lock(), OperationSequence(self._handler_of(host), host)))
        lock, sequence = self._links[host]
        with lock:  # a repeated call may arrive while the first one is running
            return sequence.apply(frame)


class RayEnd:
    """The sending end of a link, as a `FrameEnd`.

    Args:
        on_reply: called on one of Ray's threads when `take` has news. It must neither block nor call Ray.
    """

    transport = CHANNEL

    def __init__(self, send: Send, on_reply: Callable[[], object] = bool) -> None:
        self._send = send
        self._on_reply = on_reply
        self._closing = threading.Lock()
        self._in_flight: Future[bytes | None] | None = None
        self._next_frame: bytes | None = None
        self._number = 0
        self.lost: str | None = None

    def number(self) -> int:
        """Return the sequence number for the next request."""
        self._number += 1
        return self._number

    def submit(self, frame: bytes) -> None:
        """Send a request now or, if an earlier one is in flight, once `take` has found its reply."""
        self._next_frame = frame
        if self._in_flight is None:
            self._send_next()

    def _send_next(self) -> None:
        frame, self._next_frame = self._next_frame, None
        if frame is not None and self.lost is None:
            self._in_flight = future = self._send(frame).future()
            future.add_done_callback(self._notify)

    def _notify(self, _: object) -> None:
        with self._closing:  # after `close`, the callback's file descriptor may belong to somebody else
            if self.lost is None:
                self._on_reply()

    def take(self) -> bytes | None:
        """Return the next reply, or None if none has arrived. Raise what the receiver's handler has raised."""
        if (future := self._in_flight) is None or not future.done():
            return None
        self._in_flight = None
        try:
            reply = future.result()
        except RayTaskError:
            raise
        except RayError as error:  # the receiver or its node has died, so the request's outcome is unknown
            self.lost = f"the link to the actor was lost ({type(error).__name__})"
            return None
        self._send_next()
        return reply

    def close(self) -> None:
        """Stop sending. A request in flight may still take effect."""
        with self._closing:
            self.lost, self._in_flight = "the link to the actor was lost, because it was closed", None


class RayInbox(Inbox):
    """An inbox that also takes frames from the calls of `RayOutbox`es.

    Args:
        on_arrival: called on another thread when such frames have arrived, because they do not end a `wait`.

    Attributes:
        server: what those calls must reach.
    """

    def __init__(self, endpoint: str, key: str, on_arrival: Callable[[], object]) -> None:
        super().__init__(endpoint, key)
        self.server = RayServer(lambda _: self)
        self._on_arrival = on_arrival
        self._closing = threading.Lock()
        self._frames: deque[Frame] = deque()
        # Two counts per sender, so that each has a single writer.
        self._arrived: Counter[int] = Counter()
        self._taken: Counter[int] = Counter()
        self._is_sockets_turn = False

    def apply(self, host: int, frame: bytes) -> bytes:
        """Take a batch, and reply whether its sender must now wait. Waiting here would use up the actor's threads."""
        number, bodies = _decode_batch(frame)
        self._arrived[host] += len(bodies)
        self._frames.extend([Frame(host, body) for body in bodies])
        with self._closing:
            self._on_arrival()
        return ENCODE((number, self._arrived[host] - self._taken[host] >= HIGH_WATER_MARK))

    def receive(self) -> Frame | None:
        """Return the next frame, or None if there is none. The two sources take turns, so that neither starves."""
        if not self._frames:
            return super().receive()
        self._is_sockets_turn = not self._is_sockets_turn
        if self._is_sockets_turn and (frame := super().receive()) is not None:
            return frame
        frame = self._frames.popleft()
        self._taken[frame.host] += 1
        return frame

    def wait(self, seconds: float, others: Iterable[int] = ()) -> frozenset[int]:
        return super().wait(0 if self._frames else seconds, others)

    def close(self) -> None:
        with self._closing:
            self._on_arrival = bool
        super().close()


class _MessageLink:
    """The frames for one receiver. Any thread may append to ``frames``, and only the outbox's own calls `advance`."""

    def __init__(self, send: Send, due: SimpleQueue[_MessageLink | None]) -> None:
        self.frames: deque[msgspec.Raw] = deque()
        self.wake = partial(due.put, self)
        self.end = RayEnd(send, self.wake)
        self._awaits_receipt = self._is_receiver_full = False

    def advance(self) -> None:
        """Take the receipt for the batch in flight, and send the next batch."""
        if self._awaits_receipt and (receipt := self.end.take()) is not None:
            self._awaits_receipt = False
            _, self._is_receiver_full = _decode_receipt(receipt)
            if self._is_receiver_full:
                threading.Timer(FULL_POLL_INTERVAL_S, self.wake).start()
                return
        if self.frames and not self._awaits_receipt:
            self._awaits_receipt = True
            self.end.submit(ENCODE((self.end.number(), [] if self._is_receiver_full else self._take_batch())))

    def _take_batch(self) -> list[msgspec.Raw]:
        batch = []
        size = 0
        while self.frames and size <= MESSAGE_BATCH_BYTES:
            batch.append(self.frames.popleft())
            size += len(batch[-1])
        return batch


class RayOutbox(Outbox):
    """An outbox that reaches the receivers in ``senders`` by calls, and the others by ZeroMQ.

    As in ZeroMQ, a thread sends the frames, so they leave even while their host is busy or has left its round.
    """

    def __init__(
        self, host: int, addresses: Mapping[int, str], key: str, may_lose: bool, senders: Mapping[int, Send]
    ) -> None:
        super().__init__(host, {to: address for to, address in addresses.items() if to not in senders}, key, may_lose)
        self.addresses = addresses
        self._due: SimpleQueue[_MessageLink | None] = SimpleQueue()
        self._links = {to: _MessageLink(send, self._due) for to, send in senders.items()}
        threading.Thread(target=self._run, name="outbox", daemon=True).start()

    def _run(self) -> None:
        while (link := self._due.get()) is not None:
            link.advance()

    def offer(self, to: int, body: Any) -> bool:
        if (link := self._links.get(to)) is None:
            return super().offer(to, body)
        if self.is_full(to):
            return False
        link.frames.append(msgspec.Raw(ENCODE(body)))
        link.wake()
        return True

    def is_full(self, to: int) -> bool:
        link = self._links.get(to)
        return super().is_full(to) if link is None else len(link.frames) >= HIGH_WATER_MARK

    def close(self) -> None:
        self._due.put(None)
        super().close()
