"""Python bindings for `kernels.c`. They do not check argument types, so callers must pass the right ones.

A context is a buffer from `context.new_context`. Functions that access a single memory use the context's first one. An
outcome is one of the codes in `words`. A negative outcome means that the value is too large for a register and nothing
was done; it is the value's size, negated.
"""

from collections.abc import Callable

def writer(context: bytearray) -> Callable[[int, bytes], int]:
    """Return a function ``write(register, payload)`` that writes to every memory of the context.

    That function returns the outcomes packed into OUTCOME_BITS each, with memory 0 in the lowest bits. Its result is 0
    if all writes succeeded.
    """

def changes(context: bytearray) -> int:
    """Return a counter that changes with every write and every permission change in any of the context's regions."""

def read(context: bytearray, register: int) -> bytes | int:
    """Read a register. Return its value, or an outcome code if there is no value to return."""

def compare_and_swap(context: bytearray, register: int, *expected_and_new: bytes) -> bytes | int:
    """Write the new value if a register holds the expected one. If only one value is given, expect an empty register.

    Returns:
        The register's old value, or an outcome code. The write took effect if the old value is the expected one.
    """

def read_permission(context: bytearray) -> bytes:
    """Return the region's current permission, in the encoding that `context.read_permission` parses."""

def change_permission(context: bytearray, seen: int, rights: bytes) -> int:
    """Install new rights if the permission's word still equals ``seen``. Return OVERTAKEN if it has changed."""

def crash(crash_word: int, instance: int) -> int:
    """Crash the memory: from now on, no operation of this instance or an earlier one gets a response."""
