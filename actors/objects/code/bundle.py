"""The code of an object's class travels with the object: the class, and the source text of the modules that it needs.

Replicas that ran two versions would answer differently, and whatever one of them has answered would be lost with it.
So nothing that a deployment changes on a machine's disk changes what a replica does. Installed packages are not part of
this: like Python itself, they have to be the same on all machines.
"""

from __future__ import annotations

import ast
import linecache
import os
import re
import sys
import time
import zlib
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum
from functools import cache
from hashlib import blake2b
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder
from importlib.util import resolve_name
from inspect import getattr_static, getclosurevars, unwrap
from types import CodeType, FunctionType, ModuleType
from typing import Any

import cloudpickle
import msgspec

from rayrdma.actors.objects.code.captured_values import captured_digest, dumps_current, with_own_identity
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE, Record
from rayrdma.replication.consensus.interface import OtherCode
from rayrdma.replication.serde import pickling
from rayrdma.replication.serde.conversion import has_module
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.values import PLAIN

INSTALLED = ("site-packages", "dist-packages")
"""Folders of packages. What they hold travels with the object only if its class comes from the same package."""
LARGE_PICKLE_BYTES = 1 << 14
"""From this size on, searching a pickle for a module's name takes longer than checking whose module it is."""


class ModuleSource(Record, frozen=True):
    """A module that travels with an object.

    Attributes:
        text: its source.
        file: where it was imported from; empty for a package without an ``__init__.py``.
        folders: where a package has its other files; None: it is a plain module.
    """

    text: str
    file: str
    folders: tuple[str, ...] | None


class ClassCode(Record, frozen=True):
    """One version of a class.

    Attributes:
        version: equal for equal code; comments, docstrings and line numbers do not count.
        kind: the class, by cloudpickle: a reference to one of the modules, or all of it if no module has it.
        methods: its public methods, and whether they only read.
        packed: the modules.
        captured: a digest of the code and values in ``kind``; empty if that is a reference, or of format 3. Unlike
            ``version`` it may differ between runs of one program, so only an upgrade compares it.
        migration: a digest of the class's ``migrate``; None in format 3.
        migrates: whether the upgrade to this version calls ``migrate``.
    """

    version: str
    kind: bytes
    methods: dict[str, bool]
    packed: bytes
    captured: str = ""
    migration: bytes | None = None
    migrates: bool = True

    @property
    def modules(self) -> dict[str, ModuleSource]:
        """The modules that travel with the object, by their names."""
        return _read_modules(zlib.decompress(self.packed))


_ALL: dict[str, Any] = {"show_empty": True} if sys.version_info >= (3, 13) else {}
"""Has `ast.dump` write what earlier versions of Python write."""
NO_CODE = ClassCode("", b"", {}, zlib.compress(ENCODE({})))
"""That of a class of this package alone."""
read_code = msgspec.msgpack.Decoder(ClassCode).decode
_read_modules = msgspec.msgpack.Decoder(dict[str, ModuleSource]).decode


def code_of(
    kind: type, methods: Mapping[str, bool], value: Any = None, others: Iterable[str] = (), current: bool = False
) -> ClassCode:
    """The present version of a class, as this process has it.

    Args:
        value: an object of it. Modules of whatever is in it travel along, too.
        others: more modules that the object may need.
        current: whether to pickle the class by `dumps_current`.
    Raises:
        EnvironmentProblem: a module's file was changed after this process had imported it.
    """
    own, written = _package(kind.__module__), _Written(kind)
    for name in (kind.__module__, *written.imports):
        if _loaded_without_source(name, own):
            cloudpickle.register_pickle_by_value(sys.modules[name])
    modules: dict[str, ModuleSource] = {}
    packed = dumps_current(kind) if current else cloudpickle.dumps(kind)
    _gather([*_named_in(packed, own), kind.__module__, *written.imports], own, modules)
    meaning = {name: _meaning(_tree(source.text)) for name, source in sorted(modules.items())}
    _gather([*_named_in(pickling.dumps(value), own), *others], own, modules)
    version = blake2b(ENCODE((kind.__qualname__, meaning, written.meaning)), digest_size=8).hexdigest()
    sources, captured = zlib.compress(ENCODE(modules)), captured_digest(kind, packed, current)
    if value is None:  # else the first state has a copy of the class, which must load as the same one
        packed = with_own_identity(kind, packed, sources)
    return ClassCode(version, packed, dict(methods), sources, captured, _migration(kind))


def upgraded_code(kind: type, methods: Mapping[str, bool], before: ClassCode) -> ClassCode | None:
    """Return what to upgrade an actor to that runs ``before``, or None if it already runs this code with these values.

    If the class is written as before, its ``migrate`` has already run on the state, and is not called again.

    Raises:
        EnvironmentProblem: as `code_of` does.
    """
    old = before.modules
    code = code_of(kind, methods, others=old, current=True)
    if code.version != before.version or before.migration not in (None, code.migration):
        return code
    texts = [(old[name].text, source.text) for name, source in code.modules.items() if name in old]
    if code.captured == before.captured and all(_meaning(_tree(a)) == _meaning(_tree(b)) for a, b in texts):
        return None
    return msgspec.structs.replace(code, migrates=False)


def _migration(kind: type) -> bytes:
    """Return a digest of the source of a class's ``migrate``; empty if it has none, or no source."""
    migrate = getattr_static(kind, "migrate", None)
    if not isinstance(migrate, classmethod) or not isinstance(function := unwrap(migrate.__func__), FunctionType):
        return b""
    code = function.__code__
    for part in ast.walk(_tree("".join(linecache.getlines(code.co_filename, function.__globals__)))):
        if isinstance(part, ast.FunctionDef):
            first_line = part.decorator_list[0].lineno if part.decorator_list else part.lineno
            if first_line == code.co_firstlineno:
                return _meaning(part)
    return b""


def modules_in(pickled: bytes, kind: type) -> tuple[str, ...]:
    """The modules of the user's that it may take to load something, beside an object of a class."""
    words = set(re.findall(rb"[\w.]+", pickled))
    # The byte before a name says how long that is, and may look like a letter.
    named = {name.decode() for word in words for name in (word, word[1:])} & sys.modules.keys()
    return tuple(sorted(name for name in named if _travels(name, _package(kind.__module__))))


def expect_same(code: ClassCode) -> None:
    """See that this process, whose modules are not the object's, has imported or would import the same ones.

    Raises:
        OtherCode: it has others.
    """
    for name, module in code.modules.items():
        try:
            here = _source(name)
            same = here is not None and _meaning(_tree(here.text)) == _meaning(_tree(module.text))
        except EnvironmentProblem:  # the file says nothing about this process
            same = _runs(sys.modules[name], module.text)
        if not same:
            raise OtherCode(
                f"process {os.getpid()} holds no replica, for it has not the object's version of {name}; give it that, "
                "or change the object's by its method upgrade"
            )


def _named_in(pickled: bytes, own: str) -> Iterator[str]:
    """Yield the modules that a pickle may need, and perhaps others. A large one is searched for the user's only."""
    if len(pickled) < LARGE_PICKLE_BYTES:
        return (name for name in sorted(sys.modules) if name.encode() in pickled)
    return (name for name in sorted(sys.modules) if _travels(name, own) and name.encode() in pickled)


def _gather(names: list[str], own: str, modules: dict[str, ModuleSource]) -> None:
    """Add the sources of these modules, and of whatever they import, as far as they are the user's."""
    for name in names:  # which grows on the way
        if name not in modules and _travels(name, own) and (source := _source(name)) is not None:
            modules[name] = source
            names += [name.rpartition(".")[0], *_imports(_tree(source.text), name, source.folders is not None)]


def _package(module: str) -> str:
    return module.partition(".")[0]


def _travels(name: str, own: str) -> bool:
    """Whether a module is the user's: neither Python's, nor of this package, nor of one that is merely installed."""
    package = _package(name)
    if package in ("", "__main__", "__mp_main__", "rayrdma") or package in sys.stdlib_module_names:
        return False
    spec = _spec(name)
    places = [spec.origin or "", *(spec.submodule_search_locations or ())] if spec else []
    return spec is not None and (package == own or not any(folder in place for folder in INSTALLED for place in places))


def _spec(name: str) -> ModuleSpec | None:
    """Where a module is, also if it was not imported yet; this imports nothing."""
    if (module := sys.modules.get(name)) is not None:
        return getattr(module, "__spec__", None)
    parent = name.rpartition(".")[0]
    if not parent:
        return PathFinder.find_spec(name)
    above = _spec(parent)
    folders = above.submodule_search_locations if above else None
    return None if folders is None else PathFinder.find_spec(name, list(folders))


def _source(name: str) -> ModuleSource | None:
    """A module of the user's; None: it has no source, as a C extension.

    Raises:
        EnvironmentProblem: its file was changed after this process had imported it.
    """
    spec = _spec(name)
    if spec is None:
        return None
    folders = None if spec.submodule_search_locations is None else tuple(spec.submodule_search_locations)
    if folders is not None and not spec.has_location:
        return ModuleSource("", "", folders)
    try:
        text = spec.loader.get_source(name)  # type: ignore[union-attr]
    except (AttributeError, ImportError, OSError):
        text = None
    if text is None:
        return None
    file = spec.origin or ""
    if name in sys.modules and _written_since(file) and not _runs(sys.modules[name], text):
        raise EnvironmentProblem(
            f"{file} was changed after this process had imported it, so what runs here is not what is written there; "
            "start the process again"
        )
    return ModuleSource(text, file, folders)


def _loaded_without_source(name: str, own: str) -> bool:
    """Whether only this process knows what is in a module, so that it has to travel as it is in memory."""
    module = sys.modules.get(name)
    if module is None or _package(name) in ("__main__", "rayrdma") or _package(name) in sys.stdlib_module_names:
        return False
    spec = getattr(module, "__spec__", None)
    if spec is None:
        return True
    return _travels(name, own) and not isinstance(spec.loader, ExtensionFileLoader) and _source(name) is None


def _written_since(file: str) -> bool:
    """Whether a file was written after this process began; one in an archive was not."""
    try:
        return os.stat(file).st_mtime >= _began()
    except OSError:
        return False


def _runs(module: ModuleType, text: str) -> bool:
    """Whether what this process has imported is what a text says, as far as functions and constants show it."""
    file = module.__file__ or ""
    try:
        written = set(map(_content, _codes(compile(text, file, "exec", dont_inherit=True))))
    except SyntaxError:
        return False
    here = {code for function in _functions(module) for code in _codes(function.__code__) if code.co_filename == file}
    if not written.issuperset(_content(code) for code in here if "@pytest_ar" not in code.co_names):
        return False
    tree = _tree(text)
    classes = [(vars(module).get(part.name), part) for part in tree.body if isinstance(part, ast.ClassDef)]
    return _has(vars(module), tree) and all(
        _has(vars(kind) | getattr(kind, "__dataclass_fields__", {}), part)
        for kind, part in ((_plain_class(value), part) for value, part in classes)
        if isinstance(kind, type)
    )


def _plain_class(value: Any) -> Any:
    """The class that `rayrdma.replicated` was given, or else the value."""
    return getattr_static(value, "_kind", value)  # others may answer to any name


def _has(names: Mapping[str, Any], written: ast.Module | ast.ClassDef) -> bool:
    """Whether a module or class has the functions, fields and constants that are written there."""
    for part in written.body:
        function = isinstance(part, ast.FunctionDef | ast.AsyncFunctionDef)
        field = isinstance(part, ast.AnnAssign) and "__dataclass_fields__" in names
        if (function or field) and any(name not in names for name in _defines(part) if not name.startswith("_")):
            return False
    there = {name: value.value if isinstance(value, Enum) else value for name, value in names.items()}
    return all(there.get(name, ...) == value for name, value in _constants(written) if name.isupper())


@cache
def _began() -> float:
    """When this process began, in seconds since 1970."""
    with open("/proc/self/stat") as stat:
        ticks = int(stat.read().rpartition(")")[2].split()[19])
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + ticks / os.sysconf("SC_CLK_TCK")


def _functions(module: ModuleType) -> Iterator[FunctionType]:
    """The functions of a module and of its classes."""
    parts = [vars(module)]
    for names in parts:  # which grows on the way
        for value in map(_plain_class, names.values()):
            value = value.__func__ if isinstance(value, classmethod | staticmethod) else value
            if isinstance(value, FunctionType):
                yield value
            elif isinstance(value, type) and value.__module__ == module.__name__ and vars(value) not in parts:
                parts.append(vars(value))  # type: ignore[arg-type]


def _codes(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _codes(constant)


def _content(code: CodeType) -> tuple[str, bytes, str, tuple[str, ...]]:
    return code.co_qualname, code.co_code, repr(_constants_of(code)), code.co_names


def _constants_of(code: CodeType) -> list[Any]:
    return [constant for constant in code.co_consts if not isinstance(constant, CodeType)]


def _constants(tree: ast.Module | ast.ClassDef) -> Iterator[tuple[str, Any]]:
    """The plain values that a module's names are given."""
    for statement in tree.body:
        if isinstance(statement, ast.Assign) and isinstance(statement.value, ast.Constant):
            yield from ((name.id, statement.value.value) for name in statement.targets if isinstance(name, ast.Name))


@cache
def _tree(text: str) -> ast.Module:
    """A module without its docstrings."""
    tree = ast.parse(text)
    for part in ast.walk(tree):
        if not getattr(part, "type_params", True):  # Python 3.11 has none
            del part.type_params  # type: ignore[attr-defined]
        if isinstance(part, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef) and part.body:
            first = part.body[0]
            if isinstance(first, ast.Expr) and isinstance(first.value, ast.Constant):
                del part.body[0]
    return tree


@cache
def _meaning(tree: ast.AST) -> bytes:
    """The same under all versions of Python."""
    written = ast.dump(tree, **_ALL)
    return blake2b(written.encode(), digest_size=8).digest()


def _imports(tree: ast.AST, module: str, is_package: bool) -> Iterator[str]:
    """Whatever a part of a module may import: some of the names may be no modules."""
    package = module if is_package else module.rpartition(".")[0]
    for part in ast.walk(tree):
        if isinstance(part, ast.Import):
            yield from (name.name for name in part.names)
        elif isinstance(part, ast.ImportFrom):
            try:
                start = resolve_name("." * part.level + (part.module or ""), package) if part.level else part.module
            except ImportError:  # the module expects that, and goes on
                continue
            yield from (f"{start}.{name.name}" for name in part.names)
            yield start or ""


class _Written:
    """What a class is written as that no module has: one of a script or a notebook, with what it uses there.

    Attributes:
        meaning: digests of its parts, by name.
        imports: the modules that these import.
    """

    def __init__(self, kind: type) -> None:
        self.meaning: dict[str, bytes] = {}
        self.imports: list[str] = []
        if unwritten := _unwritten(kind):
            self.meaning[""] = digest(unwritten).to_bytes(8, "big")
        if _package(kind.__module__) not in ("__main__", "__mp_main__"):
            return
        methods = [unwrap(value) for value in vars(kind).values() if callable(value)]
        files = {value.__code__.co_filename for value in methods if isinstance(value, FunctionType)}
        defined: dict[str, list[ast.stmt]] = {}
        for file in sorted(files):
            for statement in _tree("".join(linecache.getlines(file))).body:
                for name in _defines(statement):
                    defined.setdefault(name, []).append(statement)
        for name in (names := [kind.__qualname__.partition(".")[0]]):  # which grows on the way
            if name in self.meaning or name not in defined:
                continue
            self.meaning[name] = b"".join(map(_meaning, defined[name]))
            if len(defined[name]) > 1:
                present = kind if name == kind.__qualname__ else vars(sys.modules[kind.__module__]).get(name)
                self.meaning[name] += _which(defined[name], _plain_class(present))
            for statement in defined[name]:
                self.imports += _imports(statement, kind.__module__, False)
                names += [part.id for part in ast.walk(statement) if isinstance(part, ast.Name)]


def _which(statements: list[ast.stmt], value: Any) -> bytes:
    """What tells apart the values that a script gives to one name, one after the other."""
    if type(value) in PLAIN:
        return repr(value).encode()
    members = vars(value).values() if isinstance(value, type) else [value]
    functions = (unwrap(member) for member in members if isinstance(member, FunctionType))
    lines = [function.__code__.co_firstlineno for function in functions if isinstance(function, FunctionType)]
    return bytes(max(lines, default=0) <= (statement.end_lineno or 0) for statement in statements)


def _unwritten(kind: type) -> list[Any]:
    """What no text says of a class: all of one that has none, as in a REPL, and values from where it was made."""
    said: list[Any] = []
    parts: list[Any] = [kind]
    for part in parts:  # which grows on the way
        inner: list[Any] = []
        if type(part) in PLAIN:
            said.append(part)
        elif isinstance(part, type | FunctionType) and part is not kind and has_module(part):
            continue
        elif isinstance(part, type):
            members = {name: unwrap(getattr(value, "__func__", value)) for name, value in vars(part).items()}
            written = [value for value in members.values() if isinstance(value, FunctionType) and _has_text(value)]
            inner = [value for function in written for value in getclosurevars(function).nonlocals.values()]
            if not written:
                said.append(sorted(members))
                inner = [value for name, value in members.items() if name not in ("__module__", "__doc__")]
        elif isinstance(part, FunctionType):
            said += [(code.co_code, code.co_names, _constants_of(code)) for code in _codes(part.__code__)]
            known = getclosurevars(part)
            inner = [*(part.__defaults__ or ()), *known.nonlocals.values(), *known.globals.values()]
        parts += [each for each in inner if all(each is not other for other in parts)]
    return said


def _has_text(function: FunctionType) -> bool:
    return bool(linecache.getlines(function.__code__.co_filename, function.__globals__))


def _defines(statement: ast.stmt) -> Iterator[str]:
    """The names that a statement gives a value."""
    if isinstance(statement, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
        yield statement.name
    elif isinstance(statement, ast.Import | ast.ImportFrom):
        yield from ((name.asname or name.name).partition(".")[0] for name in statement.names)
    elif isinstance(statement, ast.Assign | ast.AnnAssign | ast.AugAssign | ast.If | ast.Try):
        stored = (part for part in ast.walk(statement) if isinstance(part, ast.Name))
        yield from {part.id for part in stored if isinstance(part.ctx, ast.Store)}
