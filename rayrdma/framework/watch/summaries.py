"""Summarizes the objects whose contents are not Python values, so that a change shows without a copy (rule E8)."""

from __future__ import annotations

import sys
from array import array
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from ctypes import string_at
from decimal import Context
from functools import partial
from io import BytesIO, StringIO
from itertools import count
from random import Random
from typing import Any
from zlib import crc32

from rayrdma.framework.core.serde.decimal_settings import settings_of
from rayrdma.framework.core.serde.digest import digest

_BYTES_PER_ITEM = 256
_SAMPLED_BYTES = 256
_COLUMN_BUFFERS = "_ndarray", "_data", "_mask", "_pa_array"
"""Where the extension arrays of pandas keep their values."""


def summarizer(part: Any) -> tuple[Callable[[], object], int] | None:
    """Return a function whose result changes with an object, and its cost in items, which is 0 if that is constant."""
    kind = type(part)
    if issubclass(kind, bytearray | array) or hasattr(kind, "__array_interface__"):
        with suppress(ValueError, TypeError):  # not every array offers a view
            return partial(_checksum, part), 1 + _view(part).nbytes // _BYTES_PER_ITEM
    if inherits(kind, "pandas.core.generic"):
        return partial(_table_summary, part), 1 + part.size * 8 // _BYTES_PER_ITEM
    for module, (summarize, count_items) in _DOCUMENTS.items():
        if inherits(kind, module):
            with suppress(Exception):  # it is another class of that module, or a closed image
                return partial(_summary_or_none, summarize, part), 1 + count_items(part)
    return None if (read := _quick_summarizer(part)) is None else (read, 0)


def containers_in(part: Any) -> list[Any]:
    """Return the lists, dicts and sets in the cells of a table or an array, whose summary has only their addresses."""
    arrays = _columns_of(part) if inherits(type(part), "pandas.core.generic") else [part]
    cells = (each.flat for each in arrays if inherits(type(each), "numpy") and getattr(each, "dtype", None) == "O")
    return [cell for column in cells for cell in column if issubclass(type(cell), list | dict | set)]


def fingerprint(part: Any) -> object:
    """Return a value that changes with a tensor or any object of a library, at the cost of reading all of it."""
    with suppress(Exception):  # it cannot be pickled, like a lock or a client
        if is_tensor(type(part)):
            return _checksum(part.detach().cpu().contiguous().view(-1).view(sys.modules["torch"].uint8).numpy())
        if type(part) is Context:  # its flags change with each operation
            return settings_of(part)
        return part.digest() if hasattr(part, "hexdigest") else digest(part)
    return None


def is_tensor(kind: type) -> bool:
    """Return whether a class is one of PyTorch's tensors."""
    return inherits(kind, "torch._C") and hasattr(kind, "_version")


def inherits(kind: type, module: str) -> bool:
    """Return whether a class derives from one of a module, which may not be installed."""
    return any(base.__module__ == module for base in kind.__mro__)


def _quick_summarizer(part: Any) -> Callable[[], object] | None:
    kind = type(part)
    if kind is count:
        return part.__repr__  # type: ignore[no-any-return]
    if kind in (StringIO, BytesIO):
        return part.tell  # type: ignore[no-any-return]
    if kind is Random:
        return part.getstate  # type: ignore[no-any-return]
    if str(kind.__module__).startswith("numpy.random.") and hasattr(kind, "random"):
        bits = getattr(part, "bit_generator", None) or part._bit_generator
        return lambda: [bytes(each) if hasattr(each, "shape") else each for each in _leaves(bits.state)]
    if is_tensor(kind):
        return partial(_tensor_summary, part)
    if kind.__module__ == "torch._C" and kind.__name__ == "Generator":
        return lambda: part.get_state().tolist()
    if kind.__module__ == "sqlite3" and kind.__name__ in ("Connection", "Cursor"):
        connection = getattr(part, "connection", part)
        return partial(_database_version, connection) if _is_in_memory(connection) else None
    if hasattr(kind, "__length_hint__"):
        return part.__length_hint__  # type: ignore[no-any-return]
    # Nothing shows how far any other iterator has come, so naming one counts as advancing it.
    return object if hasattr(kind, "__next__") and kind.__module__ in ("builtins", "itertools") else None


def _leaves(state: dict[str, Any]) -> Iterator[Any]:
    for value in state.values():
        yield from _leaves(value) if isinstance(value, dict) else [value]


def _view(part: Any) -> memoryview:
    has_times = getattr(getattr(part, "dtype", None), "kind", "") in ("m", "M")
    return memoryview(part.view("i8") if has_times else part)


def _checksum(part: Any) -> int:
    view = _view(part)
    return crc32(view if view.c_contiguous else view.tobytes())


def _table_summary(table: Any) -> list[object]:
    """Summarize a DataFrame or a Series by column, because reading one may fill caches and merge its blocks."""
    # An id differs before ``==`` could reach its object, which is there to keep that id from being reused.
    summary: list[object] = [(id(axis), axis, [*axis.names]) for axis in table.axes]
    for column in _columns_of(table):
        for each in [getattr(column, name) for name in _COLUMN_BUFFERS if hasattr(column, name)] or [column]:
            summary.append(_checksum(each) if hasattr(each, "__array_interface__") else (id(each), each))
    return summary


def _columns_of(table: Any) -> Iterable[Any]:
    return [*table._iter_column_arrays()] if table.ndim == 2 else [table._values]


def _summary_or_none(summarize: Callable[[Any], object], part: Any) -> object:
    with suppress(Exception):
        return summarize(part)
    return None


def _sparse_summary(matrix: Any) -> list[object]:
    """Summarize a sparse matrix in its canonical form, because reading one may sort and merge its entries."""
    rows = matrix.tocsr(copy=True)
    rows.sum_duplicates()
    rows.eliminate_zeros()
    return [rows.shape, _checksum(rows.data), *(_checksum(each.astype("i8")) for each in (rows.indptr, rows.indices))]


def _tree_summary(tree: Any) -> list[object]:
    return [(each.tag, each.text, each.tail, [*each.items()], len(each)) for each in tree.iter()]


def _message_summary(message: Any) -> list[object]:
    return [([*each.raw_items()], each.is_multipart() or each._payload) for each in message.walk()]


_DOCUMENTS: dict[str, tuple[Callable[[Any], object], Callable[[Any], int]]] = {
    "xml.etree.ElementTree": (_tree_summary, lambda tree: sum(1 for _ in tree.iter())),
    "xml.dom.minidom": (lambda node: node.toxml(), lambda node: node.toxml().count("<")),
    "email.message": (_message_summary, lambda message: len(_message_summary(message))),
    "bs4.element": (str, lambda tag: sum(1 for _ in tag.descendants)),
    "PIL.Image": (lambda image: crc32(image.tobytes()), lambda image: image.width * image.height // _BYTES_PER_ITEM),
    "scipy.sparse._base": (_sparse_summary, lambda matrix: matrix.nnz + matrix.shape[0]),
}
"""By the module of a base class, how to summarize the user's data in an object without its caches, and to count it."""


def _tensor_summary(tensor: Any) -> object:
    """Return a tensor's count of changes, and its first bytes, because a kernel that overwrites it may not count."""
    with suppress(RuntimeError, ValueError):  # it is sparse, or belongs to a module that is not initialized yet
        has_bytes = tensor.is_cpu and tensor.is_contiguous() and tensor.data_ptr()
        first = has_bytes and string_at(tensor.data_ptr(), min(tensor.nbytes, _SAMPLED_BYTES))
        return tensor.is_inference() or tensor._version, first
    return None


def _database_version(connection: Any) -> object:
    with suppress(Exception):  # it is closed, or belongs to another thread
        return connection.total_changes, _query(connection, "PRAGMA schema_version")
    return None


def _is_in_memory(connection: Any) -> bool:
    with suppress(Exception):
        return not any(file for _, _, file in _query(connection, "PRAGMA database_list"))
    return False


def _query(connection: Any, statement: str) -> list[Any]:
    cursor = connection.cursor()
    cursor.row_factory = None
    return [*cursor.execute(statement)]
