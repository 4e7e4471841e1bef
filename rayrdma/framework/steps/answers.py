"""Packs what a step has returned or raised as its *answer*. That always succeeds, because the step has already run."""

from __future__ import annotations

import inspect
import traceback
from typing import Any

from rayrdma.framework.core.serde.array_arguments import RESULT_REDUCERS
from rayrdma.framework.core.serde.calls import MethodError, Raised, pack_exception
from rayrdma.framework.core.serde.pickling import Reduced, recreate_exception
from rayrdma.framework.core.serde.plain_errors import plain_error
from rayrdma.framework.core.serde.tracebacks import STEP_HEADING, error_text
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.outside.error_secrets import MaskedError, mask_text
from rayrdma.model.errors import UsageError
from rayrdma.transports.blobs.blob import NewBlob

MAX_RESULT_BYTES = 256 << 20
"""The size limit of a pickled result. Every replica, every log copy and the storage get that result."""
_RUNNERS = "rayrdma.", "concurrent.futures."
"""The modules whose frames precede the step's own in a traceback."""


def pack_result(name: str, value: Any, new_blob: NewBlob | None = None) -> bytes:
    """Return the answer of a step that has returned a value."""
    if inspect.iscoroutine(value):
        value.close()
        return pack_exception(UsageError(f"the step {name} returned a coroutine; make it async def, and await that"))
    # Refuse a huge buffer before it is copied.
    size = len(value) if isinstance(value, bytes | bytearray | str) else 0
    if size <= MAX_RESULT_BYTES:
        try:
            answer = dump(value, "its result", False, RESULT_REDUCERS, new_blob)
        except UsageError as error:
            return _refusal(name, f"{error}; return plain data, and keep a connection in a functools.cache")
        size = len(answer)
    if size > MAX_RESULT_BYTES:
        sizes = f"{size >> 20:,} MiB, and the limit is {MAX_RESULT_BYTES >> 20}"
        return _refusal(name, f"its result takes {sizes}; write it to a file or a bucket, and return its name")
    return answer


def _refusal(name: str, reason: str) -> bytes:
    return pack_exception(UsageError(f"the step {name} has run, but {reason}"))


def pack_error(name: str, error: BaseException) -> bytes:
    """Return the answer of a step that has raised. The exception loads with its class, and its traceback as a note."""
    try:
        return _pack_with_traceback(name, error)
    except Exception:  # its class has a hook that raises, such as a __getattr__ that looks into a dict
        return pack_exception(MethodError(mask_text(error_text(error))))


def _pack_with_traceback(name: str, error: BaseException) -> bytes:
    frames = error.__traceback__
    while frames is not None and str(frames.tb_frame.f_globals.get("__name__")).startswith(_RUNNERS):
        frames = frames.tb_next
    summary = traceback.TracebackException(type(error), error, frames)
    # The note is printed below the error's own message, so it must not end with that again.
    lines = "".join(summary.format()).removesuffix("".join(summary.format_exception_only()))
    note = f"{STEP_HEADING}{name}:\n{lines}".rstrip()
    if not isinstance(error, Exception):  # in the method, it would be taken for a signal or a cancellation
        error = RuntimeError(f"the step {name} raised {error!r}")
    masked = MaskedError(error)
    text = masked.mask(error_text(masked.error))
    noted = Reduced(with_note, plain_error(masked.error), masked.mask(note))
    return dump(Raised(text, dump(noted, text)), text)


def rebuild_error(kind: type[Exception], args: tuple[Any, ...], attributes: dict[str, Any]) -> BaseException:
    """Return an exception with these parts. The stored pickles of releases up to 0.5.0 name this function."""
    error = recreate_exception(kind, args)
    vars(error).update(attributes)
    return error


def with_note(error: Exception, note: str) -> Exception:
    """Add a note, which the exception's own ``__reduce__`` might have dropped. Stored pickles name this function."""
    vars(error)["__notes__"] = [*vars(error).get("__notes__", ()), note]  # `add_note` fails for a frozen dataclass
    return error
