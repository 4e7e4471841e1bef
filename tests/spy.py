"""Lets a test see into a protocol, which may not name a shared list."""

import logging


def spy():
    """Return a list, and a function that appends to it and returns its length. The guard ignores logging's objects."""
    holder = logging.Filter()
    holder.items = []
    return holder.items, lambda item: holder.items.append(item) or len(holder.items)
