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
    """A verifier that caches the result for each signer, statement and signature."""

    @lru_cache(maxsize=65_536)  # noqa: B019 - these live as long as the program
    def valid(self, signer: int, statement: bytes, signature: bytes) -> bool:
        return super().valid(signer, statement, signature)


@cache
def identities(n: int) -> list[Identity]:
    """Return the signing identities of ``n`` processes. Each key is derived from the process id."""
    signers = [CachingSigner(process, bytes([process % 256, process // 256]) * 16) for process in range(n)]
    verifier = CachingVerifier({signer.process: signer.public for signer in signers})
    return [Identity(signer, verifier) for signer in signers]
