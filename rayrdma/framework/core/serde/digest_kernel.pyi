"""The loops of `digest`, in C."""

from collections.abc import Callable
from typing import Any

def digest_parts(
    root: list[Any],
    opener: Callable[[Any], tuple[str, Any]],
    names_if_plain: Callable[[type], tuple[Any, ...]] | None,
    special_attributes: frozenset[str],
    replace_bytes: Callable[[bytes], int] | None,
    pause: Callable[[], None],
    max_rounds: int,
    /,
) -> tuple[int, int, int, int]:
    """Return the digest of ``root``, and the numbers of parts, of values in them and of bytes that it has hashed.

    Args:
        opener: returns a part's type tag, and its content as a list or a tuple.
        names_if_plain: if given, the kernel itself opens built-in containers, and the instances of each class for
            which this returns any names, unless they have one of the ``special_attributes``.
        replace_bytes: returns what is hashed in place of a byte string.
        pause: a Python function, which is called regularly so that other threads and interruptions are not delayed.
    """
