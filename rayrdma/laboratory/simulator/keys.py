"""Signing keys for simulated processes: real Ed25519 keys that are the same in every run, with cached results.

Fixed keys make a run reproducible byte for byte, signatures included. The caches let a hundred thousand runs that sign
the same few statements compute each signature only once.
"""

from __future__ import annotations

from functools import cache, lru_cache

from rayrdma.model.signatures import Identity, Signer, Verifier


class CachingSigner(Signer):
    """A signer that caches its signature of each statement."""

    @lru_cache(maxsize=65_536)  # noqa: B019 - these live as long as the program
    def sign(self, statement: bytes) -> bytes:
        return super().sign(statement)


class CachingVerifier(Verifier):
    """A verifier that caches the result for each signer, statement and signature, and derives keys on first use."""

    def __init__(self, n: int) -> None:
        super().__init__({})
        self._n = n

    @lru_cache(maxsize=65_536)  # noqa: B019 - these live as long as the program
    def valid(self, signer: int, statement: bytes, signature: bytes) -> bool:
        if signer not in self._keys and signer in range(self._n):
            self._add_key(signer, _signer(int(signer)).public)
        return super().valid(signer, statement, signature)


@lru_cache(maxsize=65_536)
def _signer(process: int) -> Signer:
    # Recorded runs contain signatures, so the ids that fit into two bytes must keep their keys.
    seed = process.to_bytes(2, "little") * 16 if process < 1 << 16 else process.to_bytes(32, "little")
    return CachingSigner(process, seed)


@cache
def _verifier(n: int) -> Verifier:
    return CachingVerifier(n)


def identity(process: int, n: int) -> Identity:
    """Return the signing identity of one of ``n`` processes. Its key is derived from its id."""
    return Identity(_signer(process), _verifier(n))
