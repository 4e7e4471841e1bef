"""Which version of this package runs. What is installed can not say it where a job brought the package."""

VERSION = "0.2.0"
FORMAT = 4
"""Versions with the same one can hold and call an object together, so each process of it can be replaced by a newer one
while it lives. It rises with any change of what they send each other or keep in shared memory, and of what a log or a
ready-made object does with a command."""
CONTENT = "d8754fc7cf10904f"
"""A digest of all that, by which `tests/released/test_format.py` sees that it has changed."""
