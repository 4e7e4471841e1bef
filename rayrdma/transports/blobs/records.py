"""Encodes records that are large or contain bundles, such as batches and snapshots. Others stay plain MessagePack."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import msgspec

from rayrdma.transports.blobs.blob import MIN_BLOB_BYTES, NewBlob, id_of, old_id_of
from rayrdma.transports.blobs.bundle import BUNDLE_PREFIX, Bundle, as_bundle, new_bundle

T = TypeVar("T")

_encode_plain = msgspec.msgpack.Encoder().encode


def encode_record(record: Any, new_blob: NewBlob | None = None) -> bytes:
    """Encode a record without copying the blobs in it. The result is a `Bundle` if it names any."""
    try:
        data = _encode_plain(record)
    except TypeError:  # msgspec rejects a subclass of bytes, so the common case needs no search for bundles
        return _encode_with_bundles(record, new_blob)
    return data if len(data) < MIN_BLOB_BYTES or new_blob is None else new_bundle(data, new_blob)


def _encode_with_bundles(record: Any, new_blob: NewBlob | None) -> Bundle:
    nested: list[Bundle] = []

    def set_aside(value: Any) -> bytes:
        if type(value) is not Bundle:
            raise TypeError(f"a record cannot contain a {type(value).__name__}")
        nested.append(value)
        return _placeholder(value)

    return new_bundle(msgspec.msgpack.encode(record, enc_hook=set_aside), new_blob, nested=nested)


def record_decoder(kind: type[T] | Any) -> Callable[[bytes], T]:
    """Return the inverse of `encode_record` for records of a type."""
    decode_plain = msgspec.msgpack.Decoder(kind).decode

    def decode(data: bytes) -> Any:
        if not data.startswith(BUNDLE_PREFIX):
            return decode_plain(data)
        bundle = as_bundle(data)
        record = decode_plain(bundle.outline())
        nested = {}
        for each in bundle.layout.nested:
            # A record of release 0.3.0 has the second placeholder.
            nested[_placeholder(each)] = nested[_placeholder(each, old_id_of)] = Bundle(each, bundle.blobs)
        return _with_bundles(record, nested) if nested else record

    return decode


def _placeholder(bundle: bytes, hash_of: Callable[[bytes], str] = id_of) -> bytes:
    return BUNDLE_PREFIX + hash_of(bundle).encode()


def _with_bundles(value: Any, nested: dict[bytes, Bundle]) -> Any:
    """Return a decoded value in which the bundles have replaced their placeholders."""
    kind = type(value)
    if kind is bytes:
        return nested.get(value, value) if value.startswith(BUNDLE_PREFIX) else value
    if kind is dict:
        return {key: _with_bundles(each, nested) for key, each in value.items()}
    if kind is list or kind is tuple:
        return kind(_with_bundles(each, nested) for each in value)
    if isinstance(value, tuple):  # a NamedTuple
        return kind(*_with_bundles([*value], nested))
    if isinstance(value, msgspec.Struct):
        return kind(**_with_bundles(msgspec.structs.asdict(value), nested))
    return value
