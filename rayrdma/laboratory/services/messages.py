"""The messages between the clients and the servers of a service."""

from __future__ import annotations

from typing import Any, Literal

from rayrdma.model.regions import Record

Operation = Literal["read", "write", "swap"]


# The tags are not the classes' names, so that a service may call one of its own messages ``Reply``.
class Request(Record, frozen=True, tag="request"):
    """A client's operation on one key. A retry is an equal request, and must not take effect a second time.

    Attributes:
        client: the id of the process that awaits the reply.
        session: one of that client's sessions. A session sends its next request only after the reply to the last.
        number: increases from each request of a client to its next.
        operation: a ``read`` returns the key's value, which is None at first. A ``write`` stores ``value``, and returns
            None. A ``swap`` stores ``value`` if the key holds ``expected``, and in either case returns what it found.
    """

    client: int
    session: int
    number: int
    operation: Operation
    key: int
    value: str | None = None
    expected: str | None = None

    def __deepcopy__(self, memo: dict[int, Any]) -> Request:
        return self  # stable storage copies each log entry, and no field can change


class Reply(Record, frozen=True, tag="reply"):
    """The result of the client's request with this number, and the server for its next requests if not the sender."""

    number: int
    result: str | None
    leader: int | None = None


class Redirect(Record, frozen=True, tag="redirect"):
    """A server's advice to send the request with this number to ``leader``, or to any other server if that is None."""

    number: int
    leader: int | None
