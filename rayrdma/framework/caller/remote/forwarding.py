"""Creates a real ObjectRef for the result of a direct call.

A finished call's result is stored with ``ray.put``. For an unfinished one, a task on this process's relay waits until
the sender thread passes it the result. This process owns the ObjectRef in both cases, as with a Ray actor's call.

Threads and locks: there are no locks. Each forwarded call keeps its own handle of the relay.
"""

from __future__ import annotations

import uuid
from concurrent.futures import Future
from typing import Any, NamedTuple

import ray
from ray.exceptions import RayError, RayTaskError, TaskCancelledError
from ray.util.client import ray as ray_client
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.framework.caller.remote.call import DirectCall, item_of, wait_for, wait_for_any
from rayrdma.framework.caller.remote.relay_actor import ResultRelayActor
from rayrdma.framework.caller.remote.sender import sender
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.core.serde.calls import pack_exception
from rayrdma.process_state import per_process
from rayrdma.system.ray_support import ray_private
from rayrdma.system.ray_support.nodes import this_node_id

GRACE_S = 0.005
"""How long to wait for an unfinished call before using the relay, whose process may have to be started."""
RELAY_IDLE_S = 10.0
"""How long an unused relay is kept. Starting another one delays a result by a second or more."""


class RelayedCall(NamedTuple):
    """An unfinished call for which a task of the relay stands in. That task also returns the ``receipt``."""

    call: DirectCall
    relay: Any
    receipt: ray.ObjectRef
    num_returns: int


class ResultForwarder:
    """Forwards the results of this process's calls.

    Attributes:
        relay: the handle of the relay; None if there is none. Ray stops the relay when its last handle is dropped.
        keeps_relay: whether the relay stays although it is idle.
        client: the context of the Ray Client that the sender uses; None if there is none.
    """

    def __init__(self) -> None:
        self.relay: Any = None
        self.keeps_relay = False
        self._waiting: dict[bytes, RelayedCall] = {}
        self._calls: dict[ray.ObjectRef, DirectCall] = {}  # by the ObjectRefs that are not resolved yet
        self._last_key = b""
        self.client: Any = None

    def use_client(self, client: object) -> None:
        """Make the sender use this thread's Ray Client. Wait for the calls of another one, if the process has two."""
        if client is not self.client:
            for key, entry in self._waiting.copy().items():
                wait_for(entry.call, None)
                sender.post(self._give, key)  # the call's own callback might post this only after the switch
            self.relay = None
            self.client = client
            sender.post(ray_client.set_context, client)

    def wait_briefly(self, call: DirectCall) -> None:
        """Give a call whose result is about to be passed on the chance to finish."""
        forks.require_ray()
        # While one forwarded call is unfinished, later ones do not wait: each would delay the caller again.
        if call.outcome is None and call.ticket is None and not (sender.is_current or self._waiting or call.is_seen):
            wait_for_any((call,), GRACE_S)
        call.is_seen = True

    def forward(self, call: DirectCall, index: int, count: int) -> ray.ObjectRef:
        """Return a real ObjectRef of item ``index`` of the ``count`` results of a call."""
        self.wait_briefly(call)
        with ray_private.nested_serialization():
            if call.outcome is not None:
                try:
                    value = call.value(index, count)
                except RayError as error:
                    value = call.as_task_error(error.cause if isinstance(error, RayTaskError) else error)
                if not isinstance(value, ray.ObjectRef):  # Ray refuses to store a bare ObjectRef
                    return ray.put(value)
            return self.through_relay(call, index, count)

    def through_relay(self, call: DirectCall, index: int, count: int) -> ray.ObjectRef:
        """Return the ObjectRef of a task that stands in for a call. This uses only Ray's public functions."""
        call.is_seen = True
        self._last_key = key = uuid.uuid4().bytes
        if (relay := self.relay) is None:
            here = NodeAffinitySchedulingStrategy(this_node_id(), soft=False)
            self.relay = relay = ResultRelayActor.options(scheduling_strategy=here).remote()
        result_ref, receipt = relay.take.options(num_returns=2).remote(key, index, count)

        def on_taken(future: Future[Any]) -> None:
            if isinstance(future.exception(), TaskCancelledError):  # another process has cancelled the real ObjectRef
                sender.cancel(call)
            sender.post(lambda ref: self._calls.pop(ref, None), result_ref)

        self._waiting[key] = RelayedCall(call, relay, receipt, count)
        self._calls[result_ref] = call
        call.when_done(lambda: sender.post(self._give, key))
        receipt.future().add_done_callback(on_taken)
        return result_ref

    def call_behind(self, ref: object) -> DirectCall | None:
        """Return the call for which an unresolved ObjectRef stands in, if any."""
        return self._calls.get(ref) if isinstance(ref, ray.ObjectRef) else None

    def _give(self, key: bytes) -> None:
        if (entry := self._waiting.pop(key, None)) is None:
            return
        call, relay, receipt, count = entry
        assert call.outcome is not None
        # Ray would take a `Bundle` for plain bytes, and so drop its blobs.
        packed = bytes(call.outcome) if isinstance(call.outcome, bytes) else pack_exception(call.outcome)
        if count > 1 and not call.has_failed:
            try:
                item_of(packed, 0, count)
            except Exception as error:  # Ray would report a wrong number of results as its own failure to unpickle
                packed = pack_exception(error)
        relay.give.remote(key, packed, [receipt])
        if not (self._waiting or self.keeps_relay):
            sender.loop.call_later(RELAY_IDLE_S, self._drop_if_idle, self._last_key)

    def _drop_if_idle(self, last_key: bytes) -> None:
        if last_key == self._last_key:
            self.relay = None

    def disconnect(self) -> None:
        """Forget the relay, which ends with this process's connection to Ray."""
        self.relay = None
        self._waiting.clear()
        self._calls.clear()


forwarder = per_process(ResultForwarder)
