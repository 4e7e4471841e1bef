"""The version of this package. It is defined here because a copy shipped with a Ray job has no installed metadata."""

VERSION = "0.6.0.dev0"
FORMAT = 8
"""The compatibility number of the wire and shared-memory formats.

Releases with the same `FORMAT` can host and call one actor together, so its processes can be upgraded one at a time
while it runs. Increase it with any change to what processes send each other, what they keep in shared memory, or how a
log or a primitive executes a command. Stored commands carry it: see `rayrdma.framework.earlier.formats`.
"""
CONTENT = "fa63c97b986202e3"
"""A digest of everything that `FORMAT` covers. `tests/released/test_format.py` uses it to detect a change."""
DIGEST_FORMAT = 4
"""The version of the digests in stored outcomes. Increase it only if an equal state gets another digest.

A restore cannot compare the digests of another version, so it checks only the results of those calls.
"""
