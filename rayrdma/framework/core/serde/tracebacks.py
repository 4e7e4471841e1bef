"""Turns an exception's traceback into text, which travels beside it and reaches the caller as a note.

The text depends on a node's files, so no digest covers it (rule N4). Every replica formats every error, which is why
this module does not use the `traceback` module's much slower formatter.
"""

from __future__ import annotations

import linecache
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from traceback import walk_tb
from types import FrameType

HEADING = "Traceback in the actor (most recent call last):\n"
STEP_HEADING = "In the step "
MAX_FRAMES = 100
MAX_ERRORS = 20
"""How many errors of a chain or a group are shown."""
MAX_CHARS = 20_000
KEPT_TRACEBACK = "_rayrdma_traceback"
"""The attribute in which an error keeps the text of a traceback that was dropped. A note would change its format."""
OLDER_CODE_MARK = "rayrdma version"
"""Starts the last constant of code that an upgrade has replaced. Stored frames contain it."""


def error_text(error: BaseException) -> str:
    """Return ``"ClassName: message"``."""
    try:
        return _encodable(f"{type(error).__name__}: {error}")
    except Exception:
        return type(error).__name__


def format_traceback(error: BaseException) -> str:
    """Return the frames and causes of an error, also those in other processes. Empty if all are rayrdma's."""
    try:
        has_frames = next(_frames(error), None) is not None
        return shortened(_encodable("\n".join(_sections(error, {id(error)})))) if has_frames else ""
    except Exception:  # its class has a hook that raises, such as a __getattr__ that looks into a dict
        return ""


def attach_traceback(error: BaseException, traceback: str) -> None:
    """Give an error the result of `format_traceback` as a note, in place of the notes that this text includes."""
    with suppress(Exception):  # as in `format_traceback`
        vars(error).pop(KEPT_TRACEBACK, None)
        kept = [note for note in _notes(error) if not is_traceback(note)]
        vars(error)["__notes__"] = [*kept, HEADING + traceback]  # `add_note` fails for a frozen dataclass


def is_traceback(note: object) -> bool:
    """Return whether a note is a traceback from another process."""
    return isinstance(note, str) and note.startswith((HEADING, STEP_HEADING))


def with_traceback(text: str, traceback: str) -> str:
    """Return a message for a log, followed by a traceback if there is one."""
    return f"{text}\n{HEADING}{traceback}" if traceback else text


def shortened(text: str, max_chars: int = MAX_CHARS) -> str:
    """Return a text without its middle, if it is too long."""
    return text if len(text) <= max_chars else f"{text[: max_chars // 2]} ... {text[-max_chars // 2 :]}"


def module_of(frame: FrameType) -> str:
    """Return the name of a frame's module. Generated code, such as that of attrs, may have none."""
    return str(frame.f_globals.get("__name__"))


def source_line(frame: FrameType, number: int) -> str:
    """Return a line of the source that a frame runs, or an empty string if this node does not have it."""
    code = frame.f_code
    last = code.co_consts[-1] if code.co_consts else None
    if type(last) is tuple and last[:1] == (OLDER_CODE_MARK,):
        return ""
    loader = frame.f_globals.get("__loader__")
    # The file of a shipped module may be missing here, or may have another version.
    if loader is not None and getattr(loader, "shipped_path", None) == code.co_filename:
        lines = _split_lines(loader.get_source(""))
    else:
        linecache.checkcache(code.co_filename)
        lines = linecache.getlines(code.co_filename)
    return lines[number - 1].strip() if 0 < number <= len(lines) else ""


@lru_cache(maxsize=64)
def _split_lines(source: str) -> list[str]:
    return source.split("\n")


def _encodable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()


def _notes(error: BaseException) -> list[str]:
    return [*(getattr(error, "__notes__", None) or ())]


def _is_plumbing(module: str) -> bool:
    """Return whether a module's frames say nothing about the user's code. Those of contextlib only pass errors on."""
    return module.startswith("rayrdma.") or module == "contextlib"


def _frames(error: BaseException) -> Iterator[str]:
    """Yield an error's frames in this process, and then those in the processes from which it came."""
    frames = [each for each in walk_tb(error.__traceback__) if not _is_plumbing(module_of(each[0]))]
    omitted = range(MAX_FRAMES // 2, len(frames) - MAX_FRAMES // 2)
    for index, (frame, number) in enumerate(frames):
        if index not in omitted:
            place = f'  File "{frame.f_code.co_filename}", line {number}, in {frame.f_code.co_name}'
            yield f"{place}\n    {source_line(frame, number or 0)}".rstrip()
        elif index == omitted.start:
            yield f"  [{len(omitted):,} more frames]"
    if kept := vars(error).get(KEPT_TRACEBACK):  # it includes the notes
        yield kept
    else:
        yield from (note.removeprefix(HEADING) for note in _notes(error) if is_traceback(note))


def _sections(error: BaseException, seen: set[int]) -> Iterator[str]:
    yield from _frames(error)
    for relation, other in _related(error):
        if id(other) not in seen and len(seen) < MAX_ERRORS:
            seen.add(id(other))
            yield f"{relation} {error_text(other)}"
            yield from _sections(other, seen)


def _related(error: BaseException) -> Iterator[tuple[str, BaseException]]:
    if isinstance(error, BaseExceptionGroup):
        yield from (("The group contains", each) for each in error.exceptions)
    if error.__cause__ is not None:
        yield "Caused by", error.__cause__
    elif error.__context__ is not None and not error.__suppress_context__:
        yield "Raised while handling", error.__context__
