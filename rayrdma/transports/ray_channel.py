"""The ray-channel transport: memory operations as frames over Ray's object-store channels, within one node.

Each pair of a process actor and a memory actor has its own two channels, so a death closes no other connection.

Ray's channel API is experimental, and only this file uses it. The design works around these behaviours:

- The actor that writes to a channel must create it.
- A blocking read spins on a whole core, and does so forever once the peer has died. Both ends therefore poll, with
  pauses, and never block in Ray.
- Every channel leaves semaphore files in /dev/shm that only a clean exit removes. Both ends therefore unlink them as
  soon as both have them open.
- A peer that was paused responds late, so frames carry sequence numbers.

One limitation remains. A channel has a lock in shared memory, and a process that dies in the short time in which it
holds the lock blocks the other end's next write.
"""

from __future__ import annotations

import contextlib
import os
import re
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import RayChannelError, RayChannelTimeoutError
from ray.experimental.channel.shared_memory_channel import Channel

from .service import FrameHandler

CHANNEL = "ray-channel"
# After this many polls without a reply, the client polls only once per `SLOW_POLL_INTERVAL_S`.
MAX_FAST_POLLS = 200
SLOW_POLL_INTERVAL_S = 0.001
MAX_SERVER_POLL_INTERVAL_S = 0.002
GREETING_TIMEOUT_S = 30
_MIN_SLEEP_S = 0.00005  # the seconds that the OS adds to any sleep; for a shorter pause, yield the CPU instead


def this_actor() -> Any:
    """Return this actor's handle, to pass to a peer that then creates the reply channel and returns it.

    Ray does not count references to this handle. If a reference-counted handle appears in two results, Ray 2.50.0
    crashes the process that receives them.
    """
    return ray.get_runtime_context().current_actor


def make_channel(reader: Any, reader_node: str, frame_bytes: int) -> Channel:
    """Create a channel from this actor to ``reader``, sized for the largest frame, because resizing is slow."""
    return Channel(this_actor(), [(reader, reader_node)], channel_bytes(frame_bytes))


def channel_bytes(frame_bytes: int) -> int:
    """Return how many bytes of Ray's object store a channel needs for frames of the given size."""
    return 2 * frame_bytes + 4096


def unlink_semaphores() -> None:
    """Unlink the semaphore files of this process's open channels. The channels keep working without the files."""
    own = _mapped_inodes(Path("/proc/self"))
    for inode, file in _semaphore_files("*").items():
        if inode in own:
            file.unlink(missing_ok=True)


def unlink_orphaned_semaphores() -> None:
    """Unlink the semaphore files of this node's channels that no process has open, as after a death in the set-up."""
    if files := _semaphore_files(os.environ.get("RAY_RAYLET_PID", "")):
        used = {inode for process in Path("/proc").glob("[0-9]*") for inode in _mapped_inodes(process)}
        for inode in files.keys() - used:
            files[inode].unlink(missing_ok=True)


def _semaphore_files(raylet_pid: str) -> dict[int, Path]:
    files = {}
    for kind in "hdr", "obj":
        for file in Path("/dev/shm").glob(f"sem.{kind}{raylet_pid}-*"):
            with contextlib.suppress(FileNotFoundError):
                files[file.stat().st_ino] = file
    return files


def _mapped_inodes(process: Path) -> set[int]:
    """Return the inodes of a process's semaphores. Names would not do, because a creator maps a temporary one."""
    try:
        return {*map(int, re.findall(rb"(\d+) +/dev/shm/sem\.", (process / "maps").read_bytes()))}
    except OSError:  # the process has exited, or belongs to another user
        return set()


class ChannelServer:
    """The memory's end of a pair of channels: a thread that reads requests, applies them and writes the replies.

    Args:
        service: applies the requests to the memory.
        process: the id of the process at the other end.
        requests: the channel from that process.
        replies: the channel to that process.
    """

    def __init__(self, service: FrameHandler, process: int, requests: Channel, replies: Channel) -> None:
        self._requests = requests
        self._replies = replies
        self._service = service
        self._process = process
        self._closing = False
        self._thread = threading.Thread(target=self._serve, name=f"p{process}", daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        requests, replies = self._requests, self._replies
        requests.ensure_registered_as_reader()
        replies.ensure_registered_as_writer()
        with contextlib.suppress(RayChannelError):  # a channel was closed
            while (frame := self._next()) is not None:
                reply = self._service.apply(self._process, frame) if frame else frame
                if reply is not None:
                    replies.write(reply)

    def _next(self) -> bytes | None:
        """Wait for the next request, or return None once the server is closing. Polls slow down while it is idle."""
        since = time.monotonic()
        while not self._closing:
            try:
                frame: bytes = self._requests.read(timeout=0)
                return frame
            except RayChannelTimeoutError:
                pause = min((time.monotonic() - since) / 8, MAX_SERVER_POLL_INTERVAL_S)
                if pause < _MIN_SLEEP_S:
                    os.sched_yield()
                else:
                    time.sleep(pause)
        return None

    def close(self) -> None:
        """Stop serving."""
        self._closing = True
        self._requests.close()
        self._replies.close()
        self._thread.join(timeout=5)


class ChannelEnd:
    """The process's end of a pair of channels.

    The channels are reused across protocol runs, so the reply to a request of an earlier run may still be in flight.
    """

    transport = CHANNEL

    def __init__(self, requests: Channel, replies: Channel) -> None:
        self._requests = requests
        self._replies = replies
        self._outstanding = False
        self._following: bytes | None = None
        self._numbers = 0
        self._misses = 0
        self._next_look = 0.0
        self.lost: str | None = None
        requests.ensure_registered_as_writer()
        replies.ensure_registered_as_reader()

    def greet(self, check_peer: Callable[[], object] = bool) -> None:
        """Do one empty round trip, after which both ends have the channels open.

        Args:
            check_peer: called once a second until the reply arrives. It should raise if the peer has died.
        """
        self._requests.write(b"", timeout=GREETING_TIMEOUT_S)
        for _ in range(GREETING_TIMEOUT_S):
            with contextlib.suppress(RayChannelTimeoutError):
                self._replies.read(timeout=1)
                return
            check_peer()
        self._replies.read(timeout=0)

    def number(self) -> int:
        """Return the sequence number for the next request."""
        self._numbers += 1
        return self._numbers

    def submit(self, frame: bytes) -> None:
        """Send a request now, or, if an earlier request is in flight, as soon as its reply has arrived."""
        self._following = frame
        if not self._outstanding:
            self._send()

    def _send(self) -> None:
        """Send the queued request. If the memory has not released the previous one yet, the next poll tries again."""
        if self._following is None or self.lost is not None:
            return
        try:
            self._requests.write(self._following, timeout=0)
        except RayChannelTimeoutError:
            return
        except RayChannelError as error:
            self.lost = f"the channel to the memory was lost: {error}".splitlines()[0]
            return
        self._following, self._outstanding, self._misses = None, True, 0

    def take(self) -> bytes | None:
        """Return the next reply, or None if none has arrived."""
        if not self._outstanding:
            self._send()
            return None
        self._misses += 1
        if self._misses > MAX_FAST_POLLS:
            now = time.monotonic()
            if now < self._next_look:
                return None
            self._next_look = now + SLOW_POLL_INTERVAL_S
        try:
            reply: bytes = self._replies.read(timeout=0)
        except RayChannelTimeoutError:
            return None
        except RayChannelError as error:
            self.lost = f"the channel to the memory was lost: {error}".splitlines()[0]
            return None
        self._outstanding = False
        self._send()
        return reply

    def close(self) -> None:
        """Close both channels, for both ends."""
        self._requests.close()
        self._replies.close()
