"""Reads and writes the frame of a suspended coroutine, generator or async generator, by CPython's memory layout.

A test checks the offsets against CPython's headers. Call nothing else here unless `is_supported` is true (rule F5).
"""

from __future__ import annotations

import gc
import sys
import sysconfig
from ctypes import c_int, c_int8, c_size_t, py_object, pythonapi, sizeof
from functools import cache
from types import AsyncGeneratorType, CodeType, CoroutineType, FunctionType, GeneratorType
from typing import Any, NamedTuple

from rayrdma.framework.core.serde.refusals import warn_safely


class Offsets(NamedTuple):
    """The positions of fields in a generator object, and that of the bytecode in a code object."""

    handled_error: int
    phase: int
    function: int
    instruction: int
    stack_top: int
    slots: int
    bytecode: int


OFFSETS = {
    (3, 11): Offsets(48, 75, 80, 136, 144, 152, 184),
    (3, 12): Offsets(40, 67, 88, 128, 136, 144, 192),
    (3, 13): Offsets(40, 67, 88, 128, 136, 144, 200),
    (3, 14): Offsets(40, 67, 88, 128, 136, 152, 208),
}
PREFIXES: dict[type, str] = {CoroutineType: "cr", GeneratorType: "gi", AsyncGeneratorType: "ag"}
"""The types that own a frame, each with the prefix of its attributes."""
WORD_BYTES = 8
COMPLETED = 1
"""The phase of a frame that has returned."""
ITERATING = 1
"""The state of the awaitable of an async generator's step, once it has been started."""
BORROWED_TAG, INTEGER_TAG = 1, 3
"""From Python 3.14, the low bits of a slot: a reference that is not counted, and an unboxed integer."""
_HAS_TAGS = sys.version_info >= (3, 14)
_AT = OFFSETS.get(sys.version_info[:2], OFFSETS[3, 11])
# Three flags precede the phase: whether the hooks are set, whether it is closed, and whether a step is running.
_HAS_HOOKS_AT = _AT.phase - 3
_FLAGS_AT = range(_AT.phase - 2, _AT.phase + 1)
_FINALIZER_AT = _AT.handled_error + 2 * WORD_BYTES


class Bits(int):
    """The content of a slot that holds no object, such as an unset variable. Stored pickles name this class."""


class Frame(NamedTuple):
    """Everything that a suspended frame holds besides its function.

    Attributes:
        flags: an async generator's two flags, and the phase.
        instruction: the position in the bytecode.
        slots: the variables, the cells, and then the value stack.
        handled_error: the exception of the ``except`` or ``finally`` block that the frame is in.
    """

    flags: list[int]
    instruction: int
    slots: list[Any]
    handled_error: BaseException | None


def code_of(owner: Any) -> CodeType:
    """Return the code of a coroutine or generator."""
    code: CodeType = getattr(owner, f"{PREFIXES[type(owner)]}_code")
    return code


def function_of(owner: Any) -> FunctionType:
    """Return the function whose call has created an unfinished coroutine or generator."""
    function: FunctionType = _read_slot(id(owner) + _AT.function)
    return function


def is_finished(owner: Any) -> bool:
    """Return whether a coroutine or generator has returned, has raised or was closed."""
    return c_int8.from_address(id(owner) + _AT.phase).value >= COMPLETED


def read_frame(owner: Any) -> Frame:
    """Return the frame of an unfinished coroutine or generator, which must not be running."""
    base = id(owner)
    error = _read_slot(base + _AT.handled_error)
    return Frame(
        [c_int8.from_address(base + offset).value for offset in _flag_offsets(owner)],
        _word(base + _AT.instruction).value - id(code_of(owner)) - _AT.bytecode,
        [*map(_read_slot, _slot_addresses(owner))],
        None if type(error) is Bits else error,
    )


def disable(owner: Any) -> None:
    """Make a new coroutine or generator count as finished until `write_frame`, so that dropping it does nothing."""
    c_int8.from_address(id(owner) + _AT.phase).value = COMPLETED


def write_frame(owner: Any, frame: Frame) -> None:
    """Give a new coroutine or generator a frame of the same code, which has at least as many slots as its own."""
    base = id(owner)
    used = _slot_addresses(owner)
    end = used.start + len(frame.slots) * WORD_BYTES
    for address, value in zip(range(used.start, end, WORD_BYTES), frame.slots, strict=True):
        replaced = _word(address).value if address in used else 0
        _word(address).value = value if type(value) is Bits else _new_reference(value) | _tag_of(value)
        if replaced and not replaced & BORROWED_TAG:
            pythonapi.Py_DecRef(c_size_t(replaced))
    # The garbage collector may run at any point, so the top moves only when all slots below it are valid.
    if _HAS_TAGS:
        _word(base + _AT.stack_top).value = end
    else:
        c_int.from_address(base + _AT.stack_top).value = len(frame.slots)
    _word(base + _AT.instruction).value = id(code_of(owner)) + _AT.bytecode + frame.instruction
    _word(base + _AT.handled_error).value = _new_reference(frame.handled_error)
    for offset, flag in zip(_flag_offsets(owner), frame.flags, strict=True):
        c_int8.from_address(base + offset).value = flag


def set_finalizer(generator: Any, finalizer: object) -> None:
    """Give a new async generator the finalizer that it would get from the event loop of its first step."""
    _word(id(generator) + _FINALIZER_AT).value = _new_reference(finalizer)
    c_int8.from_address(id(generator) + _HAS_HOOKS_AT).value = 1


def step_state(awaitable: Any) -> c_int:
    """Return the state field of what ``asend``, ``athrow`` or ``aclose`` has returned. It is the last one."""
    return c_int.from_address(id(awaitable) + type(awaitable).__basicsize__ - WORD_BYTES)


def _flag_offsets(owner: Any) -> range:
    return _FLAGS_AT if type(owner) is AsyncGeneratorType else _FLAGS_AT[-1:]


def _word(address: int) -> c_size_t:
    return c_size_t.from_address(address)


def _slot_addresses(owner: Any) -> range:
    start = id(owner) + _AT.slots
    top = id(owner) + _AT.stack_top
    end = _word(top).value if _HAS_TAGS else start + c_int.from_address(top).value * WORD_BYTES
    return range(start, end, WORD_BYTES)


def _read_slot(address: int) -> Any:
    bits = _word(address).value
    if bits <= BORROWED_TAG or bits & INTEGER_TAG == INTEGER_TAG:
        return Bits(bits)
    return py_object.from_buffer(c_size_t(bits & ~BORROWED_TAG)).value


def _new_reference(value: Any) -> int:
    pythonapi.Py_IncRef(py_object(value))
    return id(value)


def _tag_of(value: Any) -> int:
    """Return the tag of a slot that owns a value. The interpreter recognizes None, True and False only with theirs."""
    return BORROWED_TAG if _HAS_TAGS and sys._is_immortal(value) else 0


@cache
def is_supported() -> bool:
    """Return whether this interpreter has the expected layout. If it does not, warn once."""
    is_known = sys.implementation.name == "cpython" and sys.version_info[:2] in OFFSETS
    is_standard = sizeof(c_size_t) == WORD_BYTES and not sysconfig.get_config_var("Py_GIL_DISABLED")
    if is_known and is_standard and _passes_self_test():
        return True
    warn_safely(
        "rayrdma cannot copy the frames of this Python, so a coroutine that blocks snapshots for long is cancelled; "
        "use a standard build of CPython 3.11 to 3.14"
    )
    return False


def _sample(error: Exception) -> Any:
    for number in 1, 2:
        try:
            raise error
        except Exception:
            yield number
            yield sys.exception()


def _passes_self_test() -> bool:
    error = KeyError()
    original = _sample(error)
    next(original)
    # Only compare addresses at first. Following a wrong one would crash the process.
    expected = {
        _AT.function: id(_sample),
        _AT.slots: id(error),
        _AT.handled_error: id(error),
        _AT.instruction: id(_sample.__code__) + _AT.bytecode + original.gi_frame.f_lasti,
    }
    if any(_word(id(original) + offset).value & ~BORROWED_TAG != address for offset, address in expected.items()):
        return False
    addresses = _slot_addresses(original)
    if not 2 < len(addresses) <= 2 + _sample.__code__.co_stacksize or is_finished(original):
        return False
    if _word(addresses[2]).value not in map(id, gc.get_referents(original)):  # the loop's iterator
        return False
    copy = _sample(ValueError())
    write_frame(copy, read_frame(original))
    return [*copy] == [error, 2, error] and is_finished(copy)
