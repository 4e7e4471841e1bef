"""Records the outcome of a command when it is first executed, and compares a replay with that outcome.

A stored command is replayed by another process, perhaps with other library versions. Its `Outcome` is stored with it,
so that a restore detects a replay that behaves differently.
"""

from __future__ import annotations

import reprlib
import shlex
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from rayrdma.legacy import MOVED_NAMES
from rayrdma.replication.consensus.interface import UPGRADE, CodeUnavailable
from rayrdma.replication.serde.calls import error_class_name, error_in
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.outbox_records import OUTBOX_PREFIX, Receipt
from rayrdma.version import FORMAT

MAX_RESULT_BYTES = 256
"""The size limit of a stored result. If a result is larger, the outcome only records that the call returned."""
MAX_ERROR_CHARS = 200
_CURRENT_NAMES = {old.partition(":")[2]: new.partition(":")[2] for old, new in MOVED_NAMES.items()}
"""The current name of each of rayrdma's classes that an earlier release stored under another name."""

StateDigester = Callable[[], int]
"""A function that returns the digest of an actor's current state."""


class Outcome(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """The outcome of one command.

    The result itself is stored, not a checksum, because equal values may be pickled to different bytes.

    Attributes:
        result: the packed result; empty if the command raised or the result is too large.
        error: the class name of the exception that the command raised. For a command that delivers messages, the
            comma-separated class names of the exceptions that the messages raised.
        state: the digest of the actor's state after the command; 0 if none was computed.
        format: the `FORMAT` of the release that computed the digest. Digests of different formats are not comparable.
    """

    result: bytes = b""
    error: str = ""
    state: int = 0
    format: int = 0


class ReplayDiffers(CodeUnavailable):
    """A restore failed, because a replayed command of the actor ``name`` behaved differently than it did originally.

    Attributes:
        reason: which command differs, and how.
        difference: the error message without the remedy at its end.
    """

    def __init__(self, name: str, reason: str) -> None:
        self.reason, self.difference = reason, f"{name!r} was not restored: {reason}"
        super().__init__(f"{self.difference}; {replay_remedy(name)}")


def outcome_of(method: str, result: bytes, state: int = 0) -> Outcome:
    """Return the outcome of a command, given its packed result and the digest of the state after it."""
    error = ", ".join(map(error_class_name, _errors(method, result)))
    keeps = not error and len(result) <= MAX_RESULT_BYTES and not method.startswith(OUTBOX_PREFIX)
    return Outcome(result if keeps else b"", error, state, FORMAT if state else 0)


def _errors(method: str, result: bytes) -> list[str]:
    """Return the error texts in a command's result: its own exception, or those of the messages that it delivered."""
    if error := error_in(result):
        return [error]
    if method.startswith(OUTBOX_PREFIX):
        with suppress(msgspec.DecodeError, TypeError):  # only outbox commands that deliver messages return receipts
            return [receipt.error for receipt in _read_receipts(load(result)) if receipt.error]
    return []


def first_error(method: str, result: bytes) -> str:
    """Return the first error of a command as one short line; empty if there is none."""
    return " ".join("".join(_errors(method, result)[:1]).split())[:MAX_ERROR_CHARS]


class ReplayComparison:
    """Compares the replayed commands of one actor with their stored outcomes.

    If a state digest matches, earlier differences have not affected the actor's state, and are dropped. If the state
    matches but that same call's result differs, the method evidently returns something that varies, such as the time,
    and its later results are not compared.

    Attributes:
        difference: a description of the first difference that has not been dropped; empty if there is none.
    """

    def __init__(self) -> None:
        self.difference = ""
        self._permanent = False
        self._varying: set[str] = set()  # the methods whose results vary and are no longer compared

    def add(
        self, call: str, method: str, stored: Outcome, result: bytes, state: StateDigester, isolated: bool = True
    ) -> None:
        """Compare the next replayed command with its stored outcome, and update `difference`.

        Args:
            call: the command's display name, for the error message.
            result: the packed result of the replay.
            state: returns the digest of the state after the replay.
            isolated: whether the command can only have changed this actor. If not, a difference is never dropped.
        """
        if method in self._varying:
            stored = msgspec.structs.replace(stored, result=b"")
        found = _compare_results(method, stored, result)
        if stored.state and stored.format == FORMAT:
            if state_digest(state) != stored.state:
                found = found or "produces a different state than it did originally"
            elif isolated and not self._permanent:
                if found and not first_error(method, result):
                    self._varying.add(method)
                self.difference = found = ""
        if found:
            self.difference = self.difference or f"replaying {call} {found}"
            self._permanent |= not isolated


def state_digest(state: StateDigester) -> int:
    """Return the digest of a state, or 0 if the state cannot be pickled."""
    try:
        return state()
    except Exception:  # the next snapshot fails too, and its error names the attribute at fault
        return 0


def _compare_results(method: str, stored: Outcome, result: bytes) -> str:
    same_errors = _error_classes(stored) == _error_classes(outcome_of(method, result))
    if same_errors and (not stored.result or _equal(stored.result, result)):
        return ""
    error = first_error(method, result)
    now = (
        f"raises {error}"
        if error
        else "succeeds"
        if method.startswith(OUTBOX_PREFIX)
        else f"returns {_format_result(result)}"
    )
    then = (
        f"raised {stored.error}" if stored.error else f"returned {_format_result(stored.result)}" * bool(stored.result)
    )
    return f"{now}, but it {then or 'succeeded'} originally"


def _error_classes(outcome: Outcome) -> list[str]:
    """Return the current names of an outcome's exception classes, so that renaming one does not fail a restore."""
    return [_CURRENT_NAMES.get(name, name) for name in outcome.error.split(", ")]


def _equal(stored: bytes, replayed: bytes) -> bool:
    if stored == replayed:
        return True
    try:
        return digest(_load_result(stored)) == digest(_load_result(replayed))
    except Exception:  # one result cannot be loaded in this process, so treat the two as different
        return False


def _load_result(result: bytes) -> Any:
    """Load a packed result. If it is a transaction's list of packed results, load each of those too."""
    value = load(result)
    if type(value) is list and all(type(each) is bytes for each in value):
        with suppress(Exception):  # if they do not load, this is an ordinary list of bytes that a method returned
            return [*map(load, value)]
    return value


def _format_result(result: bytes) -> str:
    with suppress(Exception):
        return " ".join(reprlib.repr(_load_result(result)).split())
    return "a value"


def call_name(kind: str, method: str) -> str:
    """Return the display name of a command, such as ``Ledger.add``, given the name of the actor's class."""
    kind = kind.rpartition(".")[2]
    if method.startswith(OUTBOX_PREFIX):
        return f"a message to {kind}.{method.removeprefix(OUTBOX_PREFIX)}".removesuffix(".")
    return f"the upgrade of {kind}" if method == UPGRADE else f"{kind}.{method}"


def replay_remedy(name: str) -> str:
    """Return the advice at the end of a `ReplayDiffers` message for the actor ``name``."""
    accept = shlex.join(("rayrdma", "accept-replay", name))
    return (
        "if a library has changed, restore the actor once with the old one; if a method is not deterministic or a read "
        f"changes the state, keep the different state with `{accept}`"
    )


def read_outcomes(data: bytes) -> list[Outcome | None]:
    """Decode the outcomes in a pooled actor's record. An entry is None if no outcome was stored for that command."""
    return _read_outcomes(data) if data else []


_read_outcomes = msgspec.msgpack.Decoder(list[Outcome | None]).decode
_read_receipts = msgspec.msgpack.Decoder(list[Receipt]).decode
