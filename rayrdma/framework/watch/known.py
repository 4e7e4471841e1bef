"""The list of what is known to repeat in a replay. Anything else that a write reaches is *unknown* (rule E7).

Python code needs no entry, because `watch` sees what it calls. The list is for compiled code, and for libraries whose
caches and uses of ``id`` are known not to show in their results.
"""

from __future__ import annotations

import io
import sys
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache
from importlib.machinery import EXTENSION_SUFFIXES
from types import BuiltinFunctionType, MethodDescriptorType, ModuleType, WrapperDescriptorType
from typing import Any

from rayrdma.framework.code.packages import bundled_package, is_installed, package_of
from rayrdma.framework.determinism.callers import PER_PROCESS_WORK
from rayrdma.framework.determinism.effects import is_harmless_path
from rayrdma.framework.determinism.patches import is_unpatched

VOUCHED_ATTRIBUTE = "pure_packages"
"""The attribute with which an actor's class adds packages to the list."""
OUTPUT_PACKAGES = (
    *PER_PROCESS_WORK,
    *("traceback", "structlog", "loguru", "prometheus_client", "opentelemetry", "statsd", "tqdm", "rich"),
    *("zoneinfo", "dateutil", "pytz", "mimetypes"),  # they read the system's tables
)
"""The packages whose own calls are not judged, because what they do outside the process does not show in the state."""
_LIBRARIES = frozenset(
    """
    annotated_types attr attrs babel blake3 bs4 cachetools cloudpickle cytoolz frozendict frozenlist google.protobuf
    google._upb idna jinja2 jsonschema markupsafe mmh3 more_itertools mpmath msgpack msgspec multidict networkx numpy
    orjson packaging pandas PIL propcache pyarrow pydantic pydantic_core pytest _pytest rapidfuzz referencing regex
    rpds scipy shapely simplejson sklearn sortedcontainers soupsieve sqlalchemy sympy tenacity toolz torch
    typing_extensions typing_inspection ujson wrapt xxhash yaml yarl
    """.split()  # noqa: SIM905
)
_UNKNOWN_PARTS = (
    *(f"pyarrow.{prefix}{name}" for name in ("csv", "dataset", "feather", "flight", "fs") for prefix in ("", "_")),
    *(f"pyarrow.{prefix}{name}" for name in ("json", "orc", "parquet", "s3fs", "gcsfs") for prefix in ("", "_")),
    *(f"pyarrow.lib.{name}" for name in ("OSFile", "MemoryMappedFile", "create_memory_map", "memory_map")),
    *("pyarrow.lib.input_stream", "pyarrow.lib.output_stream", "numpy.fromfile", "numpy.ndarray.tofile"),
    *("torch.distributed.", "torch._C._distributed", "torch.serialization._legacy_"),  # that stores addresses
    "torch.serialization._open_zipfile_writer_file.",
    *("torch.jit._serialization.", "torch.jit._script.RecursiveScriptModule.save"),
    *("sqlalchemy.engine.base.", "sqlalchemy.pool.", "sqlalchemy.orm.session.", "sqlalchemy.orm.scoping."),
    "sqlalchemy.ext.asyncio.",
    *("platform.", "os._Environ.__iter__"),  # these are Python, but return what the process has read earlier
    # These lead to another thread, whose calls the hook does not see.
    *("queue.", "multiprocessing.", "threading.Event.", "threading.Condition.wait"),
    *("threading.Thread.start", "concurrent.futures.thread.ThreadPoolExecutor.submit"),
)
"""The beginnings of the full names of those parts of known packages that are unknown."""
_QUERIES = tuple(
    f"torch.distributed.{name}"
    for name in ("is_available", "distributed_c10d.is_initialized", "distributed_c10d._World")
)
"""The exceptions to those, which every ``DataLoader`` calls."""
STAND_INS = {
    "rayrdma.testing.user_locks.install.<locals>.record": "concurrent.futures.thread.ThreadPoolExecutor.submit",
}
"""What a simulation puts in the place of unknown functions."""
INPUTS = {
    "rayrdma.framework.determinism.sources.Sources.entropy": "entropy",
    "rayrdma.framework.determinism.generators._generator": "entropy",
    "rayrdma.framework.determinism.clock.advance_clock": "clock",
}
"""The functions through which a method gets values that a replay repeats, but that another call would not get."""
_STANDARD_MODULES = frozenset(
    """
    abc array ast asyncio binascii bisect blake2 builtins bz2 cmath codecs collections contextvars csv datetime decimal
    elementtree functools gc hashlib heapq hmac itertools json locale lzma marshal math md5 multibytecodec opcode
    operator pickle pyexpat random re sha1 sha2 sha256 sha3 sha512 sre stat statistics string struct sys time tokenize
    types typing unicodedata warnings weakref xml zlib zoneinfo zstd
    """.split()  # noqa: SIM905
)
"""The standard modules whose compiled code is known, without the underscore that starts the names of some."""
_KNOWN_NAMES = (
    *("posix.fspath", "posix.urandom", "posix.getpid", "posix._path_normpath", "posix._path_splitroot"),
    *("_thread.lock", "_thread.RLock", "_thread.allocate_lock", "_thread._local", "_socket.inet_", "_socket.hton"),
    *("_socket.ntoh", "io.text_encoding", "_io.text_encoding", "_io.BytesIO", "_io.StringIO", "_io.TextIOWrapper"),
    *("_io.Buffered", "_io._"),
    *("io.open", "_io.open"),  # `effects` sees which file it is
)
"""The beginnings of the full names of what is known in the other standard modules."""
_UNKNOWN_NAMES = frozenset(
    {"builtins.input", "builtins.breakpoint", "sys.setprofile", "sys.settrace", "gc.get_objects"}
    | {"time.clock_gettime", "time.clock_gettime_ns"}
)
INTERNAL_NAMES = frozenset(
    {"builtins.id", "builtins.set.pop", "_thread.get_ident", "posix.cpu_count", "posix.sched_getaffinity"}
    | {"posix.get_terminal_size", "sys.getrefcount"}
)
"""These depend on the process. Known libraries use them only for their own bookkeeping."""
_UNSEEN_MODULES = "ctypes", "_ctypes", "cffi", "_cffi_backend"
"""An instance from one of these leads to compiled code, without a call that the hook would see."""
_COMPILED_MEMBERS = BuiltinFunctionType, MethodDescriptorType, WrapperDescriptorType
_HEAP_TYPE_FLAG = 1 << 9


class Origin(Enum):
    """Whose code a module has, which decides how closely that is watched."""

    USER = auto()
    KNOWN = auto()
    PYTHON_LIBRARY = auto()
    COMPILED_LIBRARY = auto()


class Known:
    """The list for one class of actors."""

    def __init__(self, cls: type) -> None:
        self.actor_class = cls
        vouched = getattr(cls, VOUCHED_ATTRIBUTE, ())
        self._vouched = frozenset([vouched] if isinstance(vouched, str) else vouched)
        self._own_package = bundled_package(cls)
        self._origins: dict[str, Origin] = {}

    def origin(self, module: object) -> Origin:
        """Return whose code a module has, given its name."""
        name = str(module)
        return self._origins.get(name) or self._origins.setdefault(name, self._find_origin(name))

    def _find_origin(self, module: str) -> Origin:
        package = package_of(module)
        if self._is_listed(module) or package in sys.stdlib_module_names or package == "rayrdma":
            return Origin.KNOWN
        if package in (self._own_package, "__main__") or not is_installed(module):
            return Origin.USER
        files = (getattr(each, "__file__", "") for name, each in [*sys.modules.items()] if package_of(name) == package)
        is_compiled = any(str(file).endswith((*EXTENSION_SUFFIXES,)) for file in files)
        return Origin.COMPILED_LIBRARY if is_compiled else Origin.PYTHON_LIBRARY

    def _is_listed(self, name: str) -> bool:
        parts = name.split(".")
        packages = {parts[0], parts[0].lstrip("_"), ".".join(parts[:2])}
        return any(not packages.isdisjoint(each) for each in (_LIBRARIES, OUTPUT_PACKAGES, self._vouched))

    def has_function(self, module: object, name: str) -> bool:
        """Return whether a Python function is known, provided that all that it calls is."""
        if self.origin(module) is Origin.COMPILED_LIBRARY or is_unpatched(str(module)):
            return False
        full_name = f"{module}.{name}"
        is_unknown = full_name.startswith(_UNKNOWN_PARTS) and not full_name.startswith(_QUERIES)
        return not is_unknown or package_of(full_name) in self._vouched

    def has_compiled(self, name: str) -> bool:
        """Return whether a compiled function or class is known, whoever uses it. The name starts with its module."""
        package = package_of(name).lstrip("_")
        if package in self._vouched:
            return True
        if name in _UNKNOWN_NAMES or name in INTERNAL_NAMES or name.startswith(_UNKNOWN_PARTS) or is_unpatched(name):
            return False
        is_standard = package.partition("_")[0] in _STANDARD_MODULES and package_of(name) in sys.stdlib_module_names
        return is_standard or name.startswith(_KNOWN_NAMES) or self._is_listed(name) or package == "rayrdma"

    def allows(self, name: str, caller: object) -> bool:
        """Return whether an unknown compiled function is harmless, given the name of the module that calls it."""
        is_internal = name in INTERNAL_NAMES and self.origin(caller) is Origin.KNOWN
        return is_internal or package_of(str(caller)) in self._vouched

    def unseen_name(self, value: Any) -> str:
        """Return the name of an unknown value that code could use without an event for the hook; else empty."""
        if is_outside_file(value):
            return f"the open file {getattr(value, 'name', '')!r}"
        if issubclass(type(value), getattr(sys.modules.get("numpy"), "memmap", ())) and value.mode in ("r+", "w+"):
            return f"the mapped file {str(value.filename)!r}"
        if isinstance(value, BaseException) or (isinstance(value, type) and issubclass(value, BaseException)):
            return ""
        is_class = isinstance(value, type)
        kind = value if is_class else type(value)
        if package_of(str(kind.__module__)) in _UNSEEN_MODULES and (not is_class or "ctypes" in kind.__module__):
            return "" if self.has_compiled(_class_name(kind)) else _class_name(kind)
        if "cython_function" in kind.__name__ or kind.__name__ in ("fused_cython_function", "nb_func"):
            name = f"{value.__module__}.{value.__name__}"
            return "" if self.has_compiled(name) else name
        for base in kind.__mro__:
            if _is_compiled(base):
                return "" if self.has_compiled(_class_name(base)) else _class_name(base)
            if self._is_listed(str(base.__module__)):
                return "" if self.has_compiled(_class_name(base)) else _class_name(base)
        return ""


def _is_compiled(kind: type) -> bool:
    members = (each for each in vars(kind).values() if type(each) in _COMPILED_MEMBERS)
    return any(getattr(each, "__objclass__", getattr(each, "__self__", None)) is kind for each in members)


def _class_name(kind: type) -> str:
    # A class from Rust that names no module claims to be built in, but the real ones are static.
    is_impostor = kind.__module__ == "builtins" and kind.__flags__ & _HEAP_TYPE_FLAG and _is_compiled(kind)
    return kind.__name__ if is_impostor else f"{kind.__module__}.{kind.__name__}"


def builtin_name(function: Any) -> str:
    """Return the full name of a compiled function or method, such as ``_socket.socket.send``."""
    owner = function.__self__
    if function.__module__ or owner is None or isinstance(owner, ModuleType):
        return f"{function.__module__ or getattr(owner, '__name__', 'builtins')}.{function.__name__}"
    kind: Any = owner if issubclass(type(owner), type) else type(owner)
    return _method_name(kind, function.__name__)


@lru_cache(maxsize=4096)
def _method_name(kind: type, name: str) -> str:
    # A method belongs to the compiled class that defines it, and not to a subclass.
    bases = *kind.__mro__, type
    defining = next((base for base in bases if name in vars(base) and _is_compiled(base)), kind)
    return f"{_class_name(defining)}.{name}"


def is_outside_file(value: object) -> bool:
    """Return whether a value is an open file, other than the process's output."""
    if issubclass(type(value), io.IOBase) and not any(value is each for each in (sys.stdout, sys.stderr)):
        file: Any = value
        with suppress(OSError, ValueError):  # it is in memory, or closed
            return file.fileno() > 2 and not is_harmless_path(str(getattr(file, "name", "")), file.writable())
    return False
