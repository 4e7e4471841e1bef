"""The inner loop of `sets`, in C."""

from collections.abc import Mapping
from typing import Any

def open_level(
    level: list[Any], rules: Mapping[type, str | None], seen: set[int], sets: list[set[Any]], room: int, /
) -> list[Any]:
    """Return the first ``room`` new containers that those in ``level`` refer to. Append all new sets to ``sets``.

    Args:
        rules: for each class, the attribute of its instances to skip, or ``""``. None skips all of their content.
        seen: the ids of the containers so far that have several references. The call adds to it.
    """
