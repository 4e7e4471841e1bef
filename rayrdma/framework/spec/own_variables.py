"""Stores hashes in place of an actor's own ``env_vars``, which may be secrets, and recognizes the values later."""

from __future__ import annotations

import os
from collections.abc import Mapping
from functools import lru_cache
from hashlib import blake2b, scrypt

HASH_SEED = "PYTHONHASHSEED"
SALT_BYTES = 16
SCRYPT_COST = 1 << 14
"""Makes each guess at a weak password take 16 MiB and tens of milliseconds. It is part of the storage format."""


def may_be_secret(name: str, value: str) -> bool:
    """Return whether a variable's value must stay out of the storage."""
    return bool(value) and name != HASH_SEED


def hash_variables(variables: Mapping[str, str], salt_source: str) -> dict[str, bytes]:
    """Return a salt, followed by a hash of the value, for each variable that may be a secret."""
    return {
        name: _hash(blake2b(f"{salt_source} {name}".encode(), digest_size=SALT_BYTES).digest(), value)
        for name, value in variables.items()
        if may_be_secret(name, value)
    }


def recognize_variables(hashes: Mapping[str, bytes], *sources: Mapping[str, str]) -> dict[str, str]:
    """Return the variables for which one of the sources, or this process, has the value that was hashed."""
    return {
        name: source[name]
        for name, hashed in hashes.items()
        for source in (*sources, os.environ)
        if name in source and _hash(hashed[:SALT_BYTES], source[name]) == hashed
    }


@lru_cache(maxsize=1024)
def _hash(salt: bytes, value: str) -> bytes:
    return salt + scrypt(value.encode(errors="surrogatepass"), salt=salt, n=SCRYPT_COST, r=8, p=1, dklen=32)
