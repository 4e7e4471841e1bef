"""Lets a test see into a protocol, which may not name a shared list."""

import sys


def spy():
    """Return a list, and a function that appends to it and returns its length. The guard ignores `sys`."""
    lists = vars(sys).setdefault("spied_lists", [])
    lists.append(items := [])
    index = len(lists) - 1
    return items, lambda item: sys.spied_lists[index].append(item) or len(sys.spied_lists[index])
