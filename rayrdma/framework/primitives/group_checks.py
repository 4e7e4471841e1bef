"""Validates what a user passes to a `Group`'s memories, before any memory sees it."""

from __future__ import annotations

import dis
import sys
from collections.abc import Sequence
from typing import Any

import msgspec

from rayrdma.model.errors import NoSuchRegister, UsageError, require_integer
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import ENCODE, Region


def check_not_awaited(method: str) -> None:
    """Raise UsageError if the user's code is about to await the result of the method that calls this function.

    The result is a plain value, so Python's own error would name no remedy, and would come after the effect.
    """
    user = sys._getframe(2)
    following = user.f_code.co_code[user.f_lasti + 2 :: 2]  # an instruction is an opcode and a one-byte argument
    if next((dis.opname[opcode] for opcode in following if dis.opname[opcode] != "CACHE"), "") == "GET_AWAITABLE":
        raise UsageError(f"a group's {method}() blocks and returns its result; call it without await")


def require_memory(memory: Any, memories: int) -> int:
    """Return ``memory`` as an `int`, or raise UsageError unless it is one of a group's ``memories``."""
    number = require_integer(memory, "a memory's number")
    if not 0 <= number < memories:
        raise UsageError(f"there is no memory {number} in this group; use a number from 0 to {memories - 1}")
    return number


def require_region(name: Any, regions: Sequence[Region]) -> Region:
    """Return the region with this name, or raise NoSuchRegister."""
    for region in regions:
        if region.name == name:
            return region
    names = ", ".join(repr(region.name) for region in regions)
    remedy = f"use one of {names}" if regions else "create the group with regions=[rayrdma.Region(...)]"
    raise NoSuchRegister(f"there is no region {name!r:.60} in this group; {remedy}")


def require_registers(region: Region, first: Any, count: int = 1) -> int:
    """Return ``first`` as an `int`, or raise UsageError unless the region has ``count`` registers from there on."""
    number = require_integer(first, "a register's number")
    region.check_register(number)
    region.check_register(number + count - 1)
    return number


def check_value(region: Region, value: Any) -> None:
    """Raise UsageError unless a register of the region can hold ``value`` and return it."""
    if value is None:  # every register can be empty
        return
    refusal = f"region {region.name!r} cannot hold this {type(value).__name__}"
    try:
        data = ENCODE(value)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise UsageError(f"{refusal} ({error}); use text, bytes, numbers, or lists and Records of them") from None
    if len(data) > region.register_bytes:
        raise UsageError(
            f"{refusal} of {len(data)} bytes; use at most {region.register_bytes}, or raise the Region's register_bytes"
        )
    try:
        region.decode(data)
    except (msgspec.DecodeError, RecursionError) as error:  # a memory would store it, and it would read as None
        raise UsageError(f"{refusal} ({error}); use the type that the Region declares with of=") from None


def check_permission(permission: Any, ranks: int) -> None:
    """Raise UsageError unless ``permission`` is a `Permission` that names only ranks of the group."""
    if not isinstance(permission, Permission):
        raise UsageError(f"{permission!r:.60} is not a permission; pass rayrdma.Permission(read=[...], write=[...])")
    if permission.highest >= ranks:
        raise UsageError(
            f"a permission names rank {permission.highest}, which this group lacks; use ranks from 0 to {ranks - 1}"
        )
