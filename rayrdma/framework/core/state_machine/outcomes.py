"""Records the outcome of a command when it is first executed, and compares a replay's result with that outcome.

A command is replayed by other processes, after a restore perhaps with other library versions.
"""

from __future__ import annotations

import reprlib
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any
from zlib import crc32

import msgspec
from msgspec.structs import replace

from rayrdma.framework.core.consensus.entries import Finding, Outcome
from rayrdma.framework.core.consensus.interface import SETTLE, TICK, TRANSACTION, UPGRADE, CodeUnavailable
from rayrdma.framework.core.serde.array_digests import old_array_digests
from rayrdma.framework.core.serde.calls import error_class_name, error_in
from rayrdma.framework.core.serde.collector import without_collections
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.python_versions import HAS_OTHER_PICKLES, native_digests
from rayrdma.framework.core.serde.result_digest import result_digest
from rayrdma.framework.core.serde.values import PICKLE_PREFIX, PICKLE_PREFIXES, dump, load, load_own
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX, WITHDRAW, Receipt
from rayrdma.framework.earlier.added_fields import earlier_forms
from rayrdma.framework.earlier.names import MOVED_NAMES, with_names_in_digests
from rayrdma.transports.blobs.bundle import is_bundle, with_old_ids
from rayrdma.version import DIGEST_FORMAT

MAX_RESULT_BYTES = 256
"""The size limit of a stored result. If a result is larger, the outcome has hashes of it instead."""
MAX_ERROR_CHARS = 200
SUSPENDED_ERROR = "CallSuspended"
"""The `Outcome.error` of a call that waits. Its outcome has a checksum, so that a follower can compare the ticket."""
LOOP_COMMANDS = TICK, SETTLE, WITHDRAW
"""The built-in commands that resume coroutines, and so may run any of the user's code."""
_BUILT_IN_NAMES = {
    UPGRADE: "the upgrade of",
    TICK: "the event loop of",
    SETTLE: "the code after an awaited call in",
    WITHDRAW: "a cancelled call of",
}
_CURRENT_NAMES = {old.partition(":")[2]: new.partition(":")[2] for old, new in MOVED_NAMES.items()}
"""The current name of each of rayrdma's classes that an earlier release stored under another name."""

StateDigester = Callable[[], int]
"""A function that returns the digest of an actor's current state."""


class ReplayDiffers(CodeUnavailable):
    """A restore failed, because a replayed command of the actor ``name`` behaved differently than it did originally.

    Attributes:
        reason: which command differs, and how.
        difference: the error message without the remedy at its end.
    """

    def __init__(self, name: str, reason: str) -> None:
        self.reason = reason
        self.difference = f"{name!r} was not restored: {reason}"
        super().__init__(f"{self.difference}; {replay_remedy(name)}")


def outcome_of(
    method: str,
    result: bytes,
    state: int = 0,
    sent: int | None = None,
    clock_ns: int = 0,
    actors: tuple[str, ...] = (),
    findings: tuple[Finding, ...] = (),
) -> Outcome:
    """Return the outcome of a command, given its packed result. The other arguments are fields of `Outcome`."""
    is_delivery = method.startswith(OUTBOX_PREFIX)
    error = _error_classes_in(method, result) if is_delivery or result[:1] == PICKLE_PREFIX else ""
    if error or is_delivery:
        checksum = crc32(result) if error == SUSPENDED_ERROR and not is_delivery else 0
        return Outcome(
            b"", error, state, DIGEST_FORMAT, sent, checksum, clock_ns, actors, b"", findings, value_digest=0
        )
    if len(result) > MAX_RESULT_BYTES:
        return Outcome(b"", "", state, DIGEST_FORMAT, sent, crc32(result) or 1, clock_ns, actors, b"", findings)
    return Outcome(result, "", state, DIGEST_FORMAT, sent, 0, clock_ns, actors, b"", findings, value_digest=0)


def with_all_results(outcome: Outcome, method: str, result: bytes, other_results: Sequence[bytes]) -> Outcome:
    """Extend an `outcome_of` to a large pickled result, and to the command's other results. This may run user code."""
    is_large_pickle = outcome.checksum and not outcome.error and result[:1] in PICKLE_PREFIXES
    return replace(
        outcome,
        value_digest=_value_digest(method, result) if is_large_pickle else 0,
        other_results=tuple(with_all_results(outcome_of("", each), "", each, ()) for each in other_results),
    )


def _value_digest(method: str, result: bytes) -> int:
    """Return a hash of a result that this process has packed. Equal values have the same one. It is never 0."""
    try:
        value = without_collections(load_own, result)
        if method == TRANSACTION:  # its result is a list of packed results
            value = [*map(load_own, value)]
        return result_digest(value) or 1
    except (Exception, SystemExit):  # perhaps only the caller can load it, so only equal bytes count as equal
        return crc32(result) or 1


def _error_classes_in(method: str, result: bytes) -> str:
    return ", ".join(map(error_class_name, _errors(method, result)))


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


def state_digest(state: StateDigester) -> int:
    """Return the digest of a state, or 0 if the state cannot be pickled."""
    try:
        return state()
    except Exception:  # the next snapshot fails too, and its error names the attribute at fault
        return 0


def has_digest(state: StateDigester, expected: int) -> bool:
    """Return whether a state has a digest, even one that an earlier release has computed."""
    if state_digest(state) == expected:
        return True
    with earlier_forms():
        if state_digest(state) == expected:
            return True
    with earlier_forms(), old_array_digests():
        if state_digest(state) == expected:
            return True
        with native_digests():
            return HAS_OTHER_PICKLES and state_digest(state) == expected


def compare_results(method: str, stored: Outcome, result: bytes) -> str:
    """Return how a replay's packed result differs from an outcome, or an empty string if it does not."""
    same_errors = _current_names(stored.error) == _current_names(_error_classes_in(method, result))
    if same_errors and _has_stored_value(method, stored, result):
        return ""
    if error := first_error(method, result):
        now = f"raises {error}"
    else:
        now = "succeeds" if method.startswith(OUTBOX_PREFIX) else f"returns {_format_result(result)}"
    if stored.error:
        then = f"raised {stored.error}"
    elif stored.result:
        then = f"returned {_format_result(stored.result)}"
    else:
        then = "returned another value" if same_errors else "succeeded"
    return f"{now}, but it {then} originally"


def _has_stored_value(method: str, stored: Outcome, result: bytes) -> bool:
    if stored.result:
        return is_equal_result(stored.result, result)
    # Errors compare by class, and a delivery's values are among its other results.
    if stored.error or not stored.checksum:
        return True
    if (crc32(result) or 1) == stored.checksum or stored.checksum in _old_checksums(method, result):
        return True
    if stored.value_digest and stored.format == DIGEST_FORMAT:
        return _value_digest(method, result) == stored.value_digest
    if is_bundle(result):  # the release that has stored the checksum had no blobs
        with suppress(Exception):
            return _has_stored_value(method, stored, dump(load_own(result), "the result"))
    # Another release has stored no comparable digest, and checksums differ even between the pickles of equal values.
    return stored.value_digest != 0 and result[:1] in PICKLE_PREFIXES


def _old_checksums(method: str, result: bytes) -> Iterator[int]:
    """Yield the checksums that releases have stored for a successful result. That of 0.3.0 has other ids of blobs."""
    yield crc32(with_old_ids(result)) or 1
    if method == TRANSACTION:  # its result is a list of packed results, whose pickle names the class of a bundle
        for each in result, with_old_ids(dump([*map(with_old_ids, load_own(result))], "the result")):
            yield crc32(with_names_in_digests(each) if each[:1] == PICKLE_PREFIX else each) or 1


def compare_other_results(stored: Outcome, results: Sequence[bytes]) -> str:
    """Return how a replay's `Execution.other_results` differ from an outcome's, or an empty string if they do not."""
    if len(results) < len(stored.other_results):
        return "finishes fewer calls than it did originally"
    # A surplus result has not been acknowledged, or is one that release 0.2.0 did not record.
    for expected, result in zip(stored.other_results, results, strict=False):
        if difference := compare_results("", expected, result):
            return f"finishes a call that {difference}"
    return ""


def is_reproduced(original: bytes | None, replayed: bytes | None) -> bool:
    """Return whether a rollback's replay of a call gave the original packed result. None stands for an exception."""
    if original == replayed or original is None or replayed is None:
        return original == replayed
    return _value_digest("", original) == _value_digest("", replayed)


def _current_names(classes: str) -> list[str]:
    """Return the current names of an outcome's exception classes, so that renaming one does not fail a restore."""
    return [_CURRENT_NAMES.get(name, name) for name in classes.split(", ")]


def is_equal_result(stored: bytes, replayed: bytes) -> bool:
    """Return whether two packed results have equal values."""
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
        # A large result is this process's own, and may hold a script's class, which `load` would overwrite.
        value = load_own(result) if len(result) > MAX_RESULT_BYTES else _load_result(result)
        return " ".join(reprlib.repr(value).split())
    return "a value"


def call_name(kind: str, method: str) -> str:
    """Return the display name of a command, such as ``Ledger.add``, given the name of the actor's class."""
    kind = kind.rpartition(".")[2]
    if method.startswith(OUTBOX_PREFIX):
        return f"a message to {kind}.{method.removeprefix(OUTBOX_PREFIX)}".removesuffix(".")
    return f"{_BUILT_IN_NAMES[method]} {kind}" if method in _BUILT_IN_NAMES else f"{kind}.{method}"


def method_names(kind: str, method: str) -> tuple[str, ...]:
    """Return the name of the method that a command or its messages call, or nothing for a built-in command."""
    called = method.removeprefix(OUTBOX_PREFIX)
    return (call_name(kind, called),) if called.isidentifier() or called in LOOP_COMMANDS else ()


def replay_remedy(name: str) -> str:
    """Return the advice at the end of a `ReplayDiffers` message for the actor ``name``."""
    accept = shlex.join(("rayrdma", "accept-replay", name))
    return (
        "if a library or the class of a value has changed, restore the actor once with the old one; if a method is not "
        f"deterministic or a read changes the state, keep the different state with `{accept}`"
    )


def read_outcomes(data: bytes) -> list[Outcome | None]:
    """Decode the outcomes in a pooled actor's record. An entry is None if no outcome was stored for that command."""
    return _read_outcomes(data) if data else []


_read_outcomes = msgspec.msgpack.Decoder(list[Outcome | None]).decode
_read_receipts = msgspec.msgpack.Decoder(list[Receipt]).decode
