"""Ed25519 signatures over (instance, role, value), which a Byzantine process cannot forge (P19, section 3).

The *instance* numbers one execution of a protocol, and the *role* is a label for the signature's purpose, such as a
voting phase. Signing both prevents the reuse of a signature in another execution or for another purpose.

Each process generates its own private key and never shares it. Verification results are cached.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Any, Generic, TypeVar

from nacl.exceptions import BadSignatureError
from nacl.signing import SigningKey, VerifyKey

from .regions import ENCODE, Record

T = TypeVar("T")
SIGNATURE_BYTES = 64
MAX_CACHED_VERIFICATIONS = 4096
"""The size limit of a process's cache of verification results. A full cache is cleared, so a flood cannot grow it."""


class Signed(Record, Generic[T], frozen=True):
    """A value with its signer's signature. Any process can forward it in a register or a message."""

    signer: int
    role: str
    value: T
    signature: bytes


class Signer:
    """A process's private key. Only the public key, in `public`, is shared with other processes."""

    def __init__(self, process: int, seed: bytes | None = None) -> None:
        self.process = process
        self._key = SigningKey(seed) if seed is not None else SigningKey.generate()
        self.public: bytes = bytes(self._key.verify_key)

    def sign(self, statement: bytes) -> bytes:
        """Return the signature of ``statement``."""
        return self._key.sign(statement).signature


class Verifier:
    """The public keys of all processes."""

    def __init__(self, public: dict[int, bytes]) -> None:
        self._keys: dict[int, VerifyKey] = {}
        for process, key in public.items():
            self._add_key(process, key)

    def _add_key(self, process: int, key: bytes) -> None:
        self._keys[process] = VerifyKey(key)

    def valid(self, signer: int, statement: bytes, signature: bytes) -> bool:
        """Return whether ``signature`` is process ``signer``'s signature of ``statement``."""
        key = self._keys.get(signer)
        if key is None:
            return False
        try:
            key.verify(statement, signature)
        except (BadSignatureError, ValueError):
            return False
        return True


class Identity:
    """A process's private key together with all public keys. One identity serves many protocol instances."""

    def __init__(self, signer: Signer, verifier: Verifier) -> None:
        self._signer = signer
        self._verifier = verifier

    def signatures(self, instance: int) -> Signatures:
        """Return the object that signs and verifies for this process in protocol instance ``instance``."""
        return Signatures(self._signer, self._verifier, instance)


class Signatures:
    """The signer and verifier of one process in one protocol instance.

    Attributes:
        made: the number of signatures created.
        verified: the number of signatures verified, not counting cache hits.
    """

    def __init__(self, signer: Signer, verifier: Verifier, instance: int) -> None:
        self._signer = signer
        self._verifier = verifier
        self._instance = instance
        self._known: dict[tuple[int, bytes, bytes], bool] = {}
        self.made = 0
        self.verified = 0

    def sign(self, role: str, value: T) -> Signed[T]:
        """Sign ``value``, bound to this instance and ``role`` so that the signature cannot be reused elsewhere."""
        self.made += 1
        process = self._signer.process
        return Signed(process, role, value, self._signer.sign(self._statement(process, role, value)))

    def valid(self, role: str, signed: Signed[Any]) -> bool:
        """Return whether ``signed.signer`` signed this value for this instance and role."""
        if signed.role != role or len(signed.signature) != SIGNATURE_BYTES:
            return False
        statement = self._statement(signed.signer, role, signed.value)
        claim = (signed.signer, blake2b(statement, digest_size=32).digest(), signed.signature)
        known = self._known.get(claim)
        if known is None:
            self.verified += 1
            known = self._verifier.valid(signed.signer, statement, signed.signature)
            if len(self._known) >= MAX_CACHED_VERIFICATIONS:
                self._known.clear()
            self._known[claim] = known
        return known

    def _statement(self, signer: int, role: str, value: Any) -> bytes:
        # Do not use `msgspec.to_builtins`: it converts bytes to text, so two different values would share a signature.
        return ENCODE(("rayrdma", self._instance, signer, role, value))
