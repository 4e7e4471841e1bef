"""Objects by their names, alive or stored: for programs, and for the couriers of messages."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from rayrdma.actors.objects.class_code import NO_CODE, ClassCode
from rayrdma.actors.objects.courier import Courier
from rayrdma.actors.objects.inside import inside
from rayrdma.actors.objects.limits import shape_for
from rayrdma.actors.objects.memory_placement import choose
from rayrdma.actors.objects.names import SEPARATOR, full_name, split
from rayrdma.actors.objects.object_info import ObjectInfo, find, look_up, make
from rayrdma.actors.objects.object_spec import ObjectSpec, Storage
from rayrdma.actors.objects.storage_options import storage_of
from rayrdma.actors.objects.stored_object import Settings, read_description, similar_names
from rayrdma.clusters.needs import Needs
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.replication.epochs import Epochs
from rayrdma.replication.machine import expect_outside
from rayrdma.replication.mail import Receiver
from rayrdma.transports.storage_files import files_in
from rayrdma.transports.storage_places import place_of, storage_path_of, without_keys


def find_or_restore(
    name: str, namespace: str | None, storage_path: str | Path | None, take_over: bool = False
) -> ObjectInfo:
    """The object that `rayrdma.get_actor` gives a handle of."""
    try:
        return look_up(name, namespace)
    except ValueError as error:
        space, name = split(name, namespace)
        storage = storage_of(full_name(space, name), storage_path)
        if storage is None:
            raise
        if (stored := read_description(storage.place)) is None:
            if not (similar := similar_names(storage.place)):
                raise
            raise ValueError(f"{error}; similar ones that are stored: {', '.join(similar)}") from error
    if stored.name != storage.name:
        raise EnvironmentProblem(
            f"{storage.where} has the files of {stored.name!r}; to copy an object use rayrdma backup and restore"
        )
    if stored.settings is None:
        raise ValueError(f"{name!r} is stored, but not alive; to go on make the {stored.kind} again")
    said_here = msgspec.structs.replace(stored.settings, keep=None)  # if `init` says nothing, that stays as it was
    storage = storage_of(stored.name, storage_path, said_here)
    assert storage is not None
    storage = replace(storage, take_over=take_over)
    return inside(make, name, spec_of(stored.kind, b"", NO_CODE, stored.settings, storage, space), True)


def spec_of(
    kind: str, first: bytes, code: ClassCode, settings: Settings, storage: Storage | None, namespace: str | None
) -> ObjectSpec:
    """An object of these settings."""
    needs = Needs(settings.resources, settings.labels)
    return ObjectSpec(
        kind,
        code.methods,
        first,
        settings.replicas,
        settings.memories,
        shape_for(settings.state_bytes),
        inside(choose, settings.memories, settings.machines, needs),
        needs=needs,
        code=code,
        present=code,
        storage=storage,
        atomic=settings.atomic,
        namespace=namespace,
        courier=partial(Courier, find_receiver),
    )


@dataclass(frozen=True)
class NamedObject:
    """What `rayrdma.get_actor` gives inside a replicated method: whichever object has a name, now or later.

    Attributes:
        _name: with its namespace, which may be empty; or without one, for that of the sender.
    """

    _name: str

    def __getattr__(self, method: str) -> NamedMethod:
        if method.startswith("_"):
            raise AttributeError(method)
        return NamedMethod(self._name, method)


@dataclass(frozen=True)
class NamedMethod:
    """A method of a `NamedObject`. It takes messages, and no calls."""

    object: str
    name: str

    def __call__(self, *args: Any, **kwargs: Any) -> None:
        expect_outside()
        raise UsageError(f"this is only the name {self.object!r}; rayrdma.get_actor gives a handle that can be called")

    remote = options = call_async = __call__


def receiver_of(info: ObjectInfo) -> Receiver:
    """An object as messages name it, in this cluster and in later ones."""
    return Receiver(info.name, info.spec.origin, _storage_path(info.spec))


def _storage_path(spec: ObjectSpec) -> str:
    return "" if spec.storage is None else storage_path_of(spec.storage.place)


def find_receiver(receiver: Receiver, sender: ObjectSpec) -> ObjectInfo | None:
    """The object that gets a message, which is restored if need be; None: it was stopped, or has ended with its Ray.

    Raises:
        ValueError, EnvironmentProblem: it is not there now, and may be later.
    """
    space, said, name = receiver.name.rpartition(SEPARATOR)
    if not receiver.origin:
        return find_or_restore(name, space if said else _namespace(sender), _storage_path(sender) or None)
    try:
        info = find(receiver.name)
    except ValueError:
        if not receiver.storage_path:
            return None
        # Both may have been copied to another folder since.
        paths = filter(None, (_storage_path(sender), receiver.storage_path))
        path = next((path for path in paths if files_in(place_of(path, receiver.name)).carry_out(Epochs())), None)
        if path is None:
            raise EnvironmentProblem(f"it is neither alive nor in {without_keys(receiver.storage_path)}") from None
        if read_description(place_of(path, receiver.name)) is None:
            return None
        info = find_or_restore(name, space, path)
    return info if info.spec.origin == receiver.origin else None  # M2


def _namespace(spec: ObjectSpec) -> str | None:
    """That of an object, also if it was restored by its full name; None: that of the job which made it."""
    return spec.namespace if spec.storage is None else spec.storage.name.rpartition(SEPARATOR)[0]
