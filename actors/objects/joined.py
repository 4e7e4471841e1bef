"""A replicated actor that this process holds, too: reads take microseconds, and so do all calls where it leads."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rayrdma.actors.objects.callers import Callers
from rayrdma.actors.objects.local_replica import LocalReplica
from rayrdma.actors.objects.log_client import result
from rayrdma.actors.objects.log_folder import LogFolder
from rayrdma.actors.objects.object_spec import ObjectSpec
from rayrdma.actors.objects.status import ReplicaStatus


class Joined:
    """What `Handle.join` gives. Threads may share it. It lasts as long as this process, or its block."""

    def __init__(self, name: str, folder: LogFolder, spec: ObjectSpec, replica: LocalReplica) -> None:
        self._spec = spec
        self._replica = replica
        self._callers = Callers(name, folder, replica)

    def __getattr__(self, method: str) -> Callable[..., Any]:
        reads = self._spec.skips_log(method)

        def call(*args: Any, **kwargs: Any) -> Any:
            return result(self._callers.call(method, self._spec.pack(args, kwargs), reads))

        self.__dict__[method] = call  # the next time it is found at once
        return call

    def status(self) -> ReplicaStatus:
        """What the replica here knows: whether it ``leads``, so that all calls take microseconds, and how far it is."""
        return self._replica.status()

    def __enter__(self) -> Joined:
        return self

    def __exit__(self, *_: object) -> None:
        self._replica.leave()
        self._callers.close()
