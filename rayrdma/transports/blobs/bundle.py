"""A bundle: a serialized value whose large parts are blobs.

A bundle has three forms, which all start with `BUNDLE_PREFIX`:

* In a process it is a `Bundle`, which keeps its blobs alive. It can stand wherever packed bytes do.
* `by_name` gives plain bytes that only name the blobs. The writer must make sure that the reader can find them.
* ``bytes(bundle)`` gives plain bytes that contain the blobs. ``ENCODE`` writes this form, so code that knows nothing of
  blobs never writes a name that leads nowhere.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from typing import Any

import msgspec

from rayrdma.model.regions import ENCODE, Piece
from rayrdma.transports.blobs.blob import MIN_BLOB_BYTES, Blob, NewBlob, old_id_of, split_into_blobs, with_file

BUNDLE_PREFIX = b"\xc1blobs1"
"""Neither MessagePack nor a pickle starts with the first of these bytes. The last one is the format's version."""


class Layout(msgspec.Struct, frozen=True, array_like=True):
    """What follows `BUNDLE_PREFIX`. Each list of strings has the ids of one buffer's blobs.

    Attributes:
        size: the size of the value in bytes, including all its blobs.
        outline: the pickle or record without the parts below: as bytes, or as blobs if that is large too.
        payloads: the large strings and byte strings of a pickle, each after its position in ``outline``.
        buffers: the out-of-band buffers of a pickle.
        nested: the bundles in a record, by name. ``outline`` has placeholders for them.
        contents: the content of each blob, by id, if the bundle is self-contained.
    """

    size: int
    outline: bytes | list[str]
    payloads: Sequence[tuple[int, list[str]]] = ()
    buffers: Sequence[list[str]] = ()
    nested: Sequence[bytes] = ()
    contents: dict[str, memoryview] = {}

    def blob_ids(self) -> list[str]:
        """Return the ids of all blobs that are named, each once."""
        outline = [] if isinstance(self.outline, bytes) else self.outline
        payloads = (ids for _, ids in self.payloads)
        return [*dict.fromkeys(chain(outline, *payloads, *self.buffers, *map(blob_ids_in, self.nested)))]


class Bundle(bytes):
    """A bundle together with its blobs. Comparisons and checksums see its `by_name` form, and so its whole content.

    Its ``len`` includes the blobs, so that limits and estimates count them. Do not slice or concatenate it.

    Attributes:
        blobs: the blobs that it names, by id.
    """

    layout: Layout
    blobs: dict[str, Blob]

    def __new__(cls, named: bytes, blobs: Mapping[str, Blob]) -> Bundle:
        """Join a `by_name` form to its blobs. ``blobs`` may contain others too."""
        bundle = super().__new__(cls, named)
        bundle.layout = _layout_of(named)
        bundle.blobs = {blob_id: blobs[blob_id] for blob_id in bundle.layout.blob_ids()}
        return bundle

    def __len__(self) -> int:
        return self.layout.size

    def __bytes__(self) -> bytes:
        contents = {blob_id: blob.content for blob_id, blob in self.blobs.items()}
        return _encode(msgspec.structs.replace(self.layout, contents=contents))

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the blobs too. Stored pickles name this class."""
        return Bundle, (by_name(self), self.blobs)

    def outline(self) -> bytes:
        """Return the content of `Layout.outline`."""
        outline = self.layout.outline
        return outline if isinstance(outline, bytes) else b"".join(self.blobs[each].content for each in outline)


def new_bundle(
    outline: Piece,
    new_blob: NewBlob | None,
    payloads: Sequence[tuple[int, list[Blob]]] = (),
    buffers: Sequence[list[Blob]] = (),
    nested: Sequence[Bundle] = (),
) -> Bundle:
    """Return a bundle with these parts, which `Layout` describes."""
    blobs = blobs_of(nested)
    size = len(outline) + sum(map(len, nested))
    size += sum(len(blob.content) for blob in chain(*buffers, *(each for _, each in payloads)))

    def name(buffer: list[Blob]) -> list[str]:
        blobs.update((blob.id, blob) for blob in buffer)
        return [blob.id for blob in buffer]

    layout = Layout(
        size,
        name(split_into_blobs(outline, new_blob)) if new_blob and len(outline) >= MIN_BLOB_BYTES else bytes(outline),
        [(position, name(each)) for position, each in payloads],
        [*map(name, buffers)],
        [*map(by_name, nested)],
    )
    return Bundle(_encode(layout), blobs)


def is_bundle(data: bytes) -> bool:
    """Return whether serialized data is a bundle, in any of its forms."""
    return data.startswith(BUNDLE_PREFIX)


def as_bundle(data: bytes) -> Bundle:
    """Return a `Bundle`, given one or its self-contained form."""
    if type(data) is Bundle:
        return data
    layout = _layout_of(data)
    blobs = {blob_id: Blob(blob_id, content) for blob_id, content in layout.contents.items()}
    return Bundle(_encode(msgspec.structs.replace(layout, contents={})), blobs)


def by_name(data: bytes) -> bytes:
    """Return the form of a `Bundle` that only names its blobs. Other data is returned as it is."""
    return memoryview(data).tobytes() if type(data) is Bundle else data


def lacks_blobs(data: bytes) -> bool:
    """Return whether serialized data is a bundle's `by_name` form."""
    return data.startswith(BUNDLE_PREFIX) and type(data) is not Bundle and not _layout_of(data).contents


def blob_ids_in(named: bytes) -> list[str]:
    """Return the ids of the blobs that a bundle names."""
    return _layout_of(named).blob_ids()


def with_blobs(data: bytes, find: Callable[[str], Blob | None]) -> bytes | None:
    """Undo `by_name`, given a function that looks a blob up by its id. Return None if a blob is missing."""
    if not lacks_blobs(data):
        return data
    blobs = {}
    for blob_id in blob_ids_in(data):
        blob = find(blob_id)
        if blob is None:
            return None
        blobs[blob_id] = blob
    return Bundle(data, blobs)


def moved_into(data: bytes, new_blob: NewBlob) -> bytes:
    """Return data in which ``new_blob`` has replaced the blobs that have no file, if it is a bundle."""
    if not is_bundle(data):
        return data
    bundle = as_bundle(data)
    blobs = {key: with_file(blob, new_blob) for key, blob in bundle.blobs.items()}
    return Bundle(by_name(bundle), blobs)


def with_old_ids(data: bytes) -> bytes:
    """Return a serialized value with the ids that release 0.3.0 gave its blobs. Use it only to compare checksums."""
    if not is_bundle(data):
        return data
    bundle = as_bundle(data)
    renamed = {key: Blob(old_id_of(blob.content), blob.content) for key, blob in bundle.blobs.items()}

    def rename(ids: list[str]) -> list[str]:
        return [renamed[each].id for each in ids]

    layout = bundle.layout
    outline = layout.outline if isinstance(layout.outline, bytes) else rename(layout.outline)
    payloads = [(position, rename(ids)) for position, ids in layout.payloads]
    named = _encode(Layout(layout.size, outline, payloads, [*map(rename, layout.buffers)]))
    return Bundle(named, {blob.id: blob for blob in renamed.values()})


def blobs_of(values: Iterable[bytes]) -> dict[str, Blob]:
    """Return the blobs of the `Bundle` objects among some serialized values, by id."""
    return {key: blob for value in values if type(value) is Bundle for key, blob in value.blobs.items()}


def _encode(layout: Layout) -> bytes:
    return BUNDLE_PREFIX + ENCODE(layout)


def _layout_of(data: bytes) -> Layout:
    return _decode_layout(memoryview(data)[len(BUNDLE_PREFIX) :])


_decode_layout = msgspec.msgpack.Decoder(Layout).decode
