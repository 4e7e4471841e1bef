"""Bundles an actor's class with the source text of the user's modules that it needs.

Replicas that ran different versions of the code would compute different results, and a result that only one replica had
computed would be lost with it. So the code is shipped with the actor, and a deployment that changes files on a node
does not change what a replica does. Installed packages are not bundled: like Python itself, they must be the same on
all nodes.
"""

from __future__ import annotations

import ast
import linecache
import os
import re
import sys
import time
import zlib
from collections.abc import Collection, Iterator, Mapping
from enum import Enum
from functools import cache
from hashlib import blake2b
from importlib.machinery import ExtensionFileLoader
from importlib.util import resolve_name
from inspect import getattr_static, getclosurevars, unwrap
from types import CodeType, FunctionType, ModuleType
from typing import Any

import cloudpickle
import msgspec

from rayrdma.framework.code.captured_values import captured_digest, dumps_current, with_content_class_id
from rayrdma.framework.code.class_inspection import Returns, async_methods_of, returns_of
from rayrdma.framework.code.converted_names import conversions_in
from rayrdma.framework.code.data_files import DataFile, are_replaced, find_data_files, with_history
from rayrdma.framework.code.migrations import Migration, is_due, migrate_of, migrations_of
from rayrdma.framework.code.packages import bundled_package, find_spec, is_user_module, package_of
from rayrdma.framework.code.shipped_modules import Outdated, Source, absent_actors, is_being_imported
from rayrdma.framework.core.consensus.interface import CodeUnavailable
from rayrdma.framework.core.serde.definitions import is_importable
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.file_names import keep_file_names
from rayrdma.framework.core.serde.state import dump_with_code
from rayrdma.framework.core.serde.values import MSGPACK_TYPES
from rayrdma.framework.earlier.added_fields import hashed_without
from rayrdma.framework.earlier.names import accepts_old_names
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE, Record
from rayrdma.system.linux_constants import CLOCK_BOOTTIME

LARGE_PICKLE_BYTES = 1 << 14
"""The pickle size from which it is faster to filter out installed modules first than to search for every name."""


class ModuleSource(Record, frozen=True):
    """The source of one module that is bundled with an actor.

    Attributes:
        text: the module's source text.
        file: the path from which the module was imported; empty for a package without an ``__init__.py``.
        folders: the directories in which a package's submodules are found; None if the module is not a package.
        defers_actors: whether the actors that the module gets at import are deferred (see `imports_for_actor`).
            False if a release has bundled it, because its stored commands must replay with the handles that they had.
        absent_actors: what the function of that name returns for the module.
    """

    text: str
    file: str
    folders: tuple[str, ...] | None
    defers_actors: bool = False
    absent_actors: tuple[str, ...] = ()


@hashed_without(
    "data_files", "removed", "has_old_names", "migrations", "replaces", "migrated_from", "peers", "conversions"
)
class ClassCode(Record, frozen=True):
    """One version of an actor's class, with the modules that it needs.

    Attributes:
        version: a hash that is equal for equal code. Comments, docstrings and line numbers do not affect it.
        kind: the class, pickled with cloudpickle: by name if a module exports it, and otherwise by value.
        methods: maps each method's name to whether the method is read-only.
        packed: the bundled modules, encoded and compressed. `modules` decodes them.
        captured: a digest of the code and values in ``kind``; empty if the class is pickled by name, or was stored by
            an older release (`FORMAT` 3). Unlike ``version``, it may differ between runs of one program, so only
            an upgrade compares it.
        migration: a digest of the source of the class's ``migrate`` method; None in `FORMAT` 3.
        migrates: whether the upgrade to this version calls ``migrate``, which converts the previous version's state.
        returns: the members that handles treat specially.
        waits: the names of the async methods.
        data_files: the files that the modules name, which come from a job.
        removed: the modules that only earlier versions had. The actor's job may still have their files.
        has_old_names: whether the actor's code may use the names in `earlier.names`. That is the default, because
            releases up to 0.5.0 did not store this field.
        migrations: those that the state has behind it under this version, oldest first. Use `past_migrations`.
        replaces: the ``version`` for which the upgrade to this one was prepared; empty for a new actor.
        migrated_from: the versions whose form of the state the latest migration has converted.
        peers: the earlier versions that have run since the latest migration, or since the creation.
        conversions: what `conversions_in` finds in this version's ``migrate``, encoded.
    """

    version: str
    kind: bytes
    methods: dict[str, bool]
    packed: bytes
    captured: str = ""
    migration: bytes | None = None
    migrates: bool = True
    returns: Returns = ()
    waits: tuple[str, ...] = ()
    data_files: tuple[DataFile, ...] = ()
    removed: tuple[str, ...] = ()
    has_old_names: bool = True
    migrations: tuple[Migration, ...] = ()
    replaces: str = ""
    migrated_from: tuple[str, ...] = ()
    peers: tuple[str, ...] = ()
    conversions: tuple[bytes, ...] = ()

    @property
    def past_migrations(self) -> tuple[Migration, ...]:
        """The migrations that the state has behind it. Releases up to 0.5.0 only show that of this version."""
        if self.migrations or self.migration is not None:
            return self.migrations or (((self.migration, b""),) if self.migration else ())
        return tuple((_ast_digest(part), b"") for part in self._migrate_trees())

    @property
    def past_conversions(self) -> set[bytes]:
        """The ``conversions``, which releases up to 0.5.0 only show in their modules."""
        trees = (each for each in self._migrate_trees() if self.migration in (None, _ast_digest(each)))
        return {*self.conversions} or {each for tree in trees for each in _all_conversions(tree)}

    def _migrate_trees(self) -> Iterator[ast.FunctionDef]:
        parts = (part for each in self.modules.values() for part in ast.walk(_parse_without_docstrings(each.text)))
        return (part for part in parts if isinstance(part, ast.FunctionDef) and part.name == "migrate")

    @property
    def needs_old_names(self) -> bool:
        """Whether a process must accept the old names before it runs this code. `NO_CODE` has no class."""
        return self.has_old_names and bool(self.kind)

    @property
    def modules(self) -> dict[str, ModuleSource]:
        """The bundled modules, by name."""
        return _read_modules(zlib.decompress(self.packed))

    @property
    def sources(self) -> dict[str, Source]:
        """The bundled modules as `ShippedModules` takes them."""
        return {name: msgspec.structs.astuple(each) for name, each in self.modules.items()}

    @property
    def outdated(self) -> list[Outdated]:
        """The contents of data files that upgrades have replaced, as `ShippedModules` takes them."""
        return [(each.module, each.path, checksum) for each in self.data_files for checksum in each.replaced]


_AST_DUMP_OPTIONS: dict[str, Any] = {"show_empty": True} if sys.version_info >= (3, 13) else {}
"""The options that make `ast.dump` give the same output under Python 3.13 and later as under earlier versions."""
NO_CODE = ClassCode("", b"", {}, zlib.compress(ENCODE({})))
"""The empty bundle, for a class that is part of rayrdma and needs none of the user's code."""
read_code = msgspec.msgpack.Decoder(ClassCode).decode
_read_modules = msgspec.msgpack.Decoder(dict[str, ModuleSource]).decode

keep_file_names()


def bundle_class(
    cls: type, methods: Mapping[str, bool], value: Any = None, others: Collection[str] = (), current: bool = False
) -> ClassCode:
    """Bundle a class as this process has loaded it, together with the user's modules that it needs.

    Args:
        methods: maps each method's name to whether the method is read-only.
        value: an instance of the class. The modules of the values in it are bundled too.
        others: the names of more modules that the actor may need.
        current: whether to pickle a script's class with the present values of its globals (see `dumps_current`).
    Raises:
        EnvironmentProblem: a module's file was changed after this process imported it.
    """
    own, written = bundled_package(cls, others), _ScriptSource(cls)
    for name in (cls.__module__, *written.imports):
        if _loaded_without_source(name, own):
            cloudpickle.register_pickle_by_value(sys.modules[name])
    modules: dict[str, ModuleSource] = {}
    packed = dumps_current(cls) if current else dump_with_code(cls)
    _collect_sources([*_modules_named_in(packed, own), cls.__module__, *written.imports], own, modules)
    meaning = {name: _ast_digest(_parse_without_docstrings(source.text)) for name, source in sorted(modules.items())}
    if not own and (source := _read_source(cls.__module__)) is not None:  # an upgrade must notice another version
        meaning[cls.__module__] = _ast_digest(_parse_without_docstrings(source.text))
    _collect_sources([*_modules_named_in(dump_with_code(value), own), *others], own, modules)
    version = blake2b(ENCODE((cls.__qualname__, meaning, written.digests)), digest_size=8).hexdigest()
    sources, captured = zlib.compress(ENCODE(modules)), captured_digest(cls, packed, current)
    # Give the class a cloudpickle id that depends on its content, so that a replica keeps its versions apart. If there
    # is an initial instance, keep the id: that instance's pickle has the old id, and must load as this class.
    if value is None:
        packed = with_content_class_id(cls, packed, sources)
    tree, returns, waits = _migrate_tree(cls), returns_of(cls), async_methods_of(cls)
    migration = b"" if tree is None else _ast_digest(tree)
    code = ClassCode(version, packed, dict(methods), sources, captured, migration, True, returns, waits)
    code = msgspec.structs.replace(code, migrations=migrations_of(cls, migration), conversions=_all_conversions(tree))
    # A stored actor's step or task may create another actor from the stored modules.
    return msgspec.structs.replace(code, data_files=find_data_files(code.sources), has_old_names=accepts_old_names())


def bundle_upgrade(cls: type, methods: Mapping[str, bool], before: ClassCode) -> ClassCode | None:
    """Return the bundle for upgrading an actor from the bundle ``before`` to ``cls``, or None if nothing changed.

    Raises:
        EnvironmentProblem: a module's file was changed after this process imported it.
        UsageError: the class is another version of a library's class, or it is unclear whether to call ``migrate``.
    """
    old = before.modules
    code = bundle_class(cls, methods, others=old, current=True)
    removed = sorted(name for name in {*old, *before.removed} if name not in sys.modules and find_spec(name) is None)
    data_files = tuple(with_history(before.data_files, code.data_files))
    # Waiting coroutines and functions in the state can keep the old code beyond the upgrade.
    has_old_names = code.has_old_names or before.has_old_names
    code = msgspec.structs.replace(code, removed=tuple(removed), data_files=data_files, has_old_names=has_old_names)
    if not bundled_package(cls, old) and code.kind == before.kind and code.version != before.version:
        raise UsageError(
            f"{cls.__name__} is part of the library {package_of(cls.__module__)}, which is not shipped with an actor; "
            "install the new version on all nodes, and move the actor to a new cluster"
        )
    code, past = msgspec.structs.replace(code, replaces=before.version), before.past_migrations
    peers = (*dict.fromkeys((*before.peers, before.version)),)
    has_new_source = code.version != before.version or before.migration not in (None, code.migration)
    if code.migrations and is_due(cls, code.migrations[0], past, has_new_source) and has_new_source:
        _check_no_conversion_repeats(cls, before)
        return msgspec.structs.replace(code, migrations=(*past, *code.migrations), migrated_from=peers)
    if has_new_source and code.version in before.migrated_from:
        raise UsageError(
            f"nothing was upgraded, because migrate has converted the state since this version of {cls.__name__} ran; "
            "give it a migrate that converts the state back"
        )
    # Record the present helpers, whose captured values the next upgrade would otherwise take for an edit.
    past = (*(each for each in past if each[0] not in dict(code.migrations)), *code.migrations)
    code = msgspec.structs.replace(
        code, migrations=past, migrates=False, migrated_from=before.migrated_from, peers=peers
    )
    if has_new_source:
        return code
    texts = [(old[name].text, source.text) for name, source in code.modules.items() if name in old]
    has_same_values = code.captured == before.captured and not are_replaced(before.data_files, code.data_files)
    if has_same_values and all(
        _ast_digest(_parse_without_docstrings(a)) == _ast_digest(_parse_without_docstrings(b)) for a, b in texts
    ):
        return None
    return code


def check_not_rolled_back(cls: type, running: Mapping[str, ClassCode]) -> None:
    """Raise UsageError if a class's migration is older than the version of some of these actors, given by name.

    An actor's own history cannot tell that if a later version has created it. That of an older actor can.
    """
    tree = _migrate_tree(cls)
    for own, _ in migrations_of(cls, b"" if tree is None else _ast_digest(tree)):
        lacking = {name: code for name, code in running.items() if own not in dict(code.past_migrations)}
        migrated = (code for name, code in running.items() if code.migrated_from and name not in lacking)
        later = {version for code in migrated for version in (*code.peers, code.version)}
        for name in (name for name, code in lacking.items() if code.version in later):
            raise UsageError(
                f"nothing was upgraded, because {name!r} was created by a version that follows {cls.__name__}.migrate, "
                "which would convert its state again; remove migrate to roll back to this version"
            )


def _check_no_conversion_repeats(cls: type, before: ClassCode) -> None:
    """Raise UsageError if an edited ``migrate`` always changes a value that the previous migration has changed."""
    tree, past = _migrate_tree(cls), before.past_conversions
    for change, line in conversions_in(tree).items() if tree else ():
        if change.encode() in past:
            raise UsageError(
                f"nothing was upgraded, because {cls.__name__}.migrate was edited, and line {line} {change}, as the "
                "previous migration did; put the line under an if that tests whether the state needs it, or first "
                "upgrade to a version without migrate"
            )


def _all_conversions(migrate: ast.FunctionDef | None) -> tuple[bytes, ...]:
    return tuple(each.encode() for each in conversions_in(migrate, with_guarded=True)) if migrate else ()


def _migrate_tree(cls: type) -> ast.FunctionDef | None:
    """Return the syntax tree of a class's ``migrate`` method, or None if there is no such method or no source."""
    if (function := migrate_of(cls)) is None:
        return None
    code = function.__code__
    for part in ast.walk(
        _parse_without_docstrings("".join(linecache.getlines(code.co_filename, function.__globals__)))
    ):
        if isinstance(part, ast.FunctionDef):
            first_line = part.decorator_list[0].lineno if part.decorator_list else part.lineno
            if first_line == code.co_firstlineno:
                return part
    return None


def user_modules_in(pickled: bytes, cls: type) -> tuple[str, ...]:
    """Return the names of the user's modules that may be needed to load a pickle in an actor of the given class."""
    named = words_in(pickled) & sys.modules.keys()
    return tuple(sorted(name for name in named if is_user_module(name, bundled_package(cls))))


def words_in(pickled: bytes) -> set[str]:
    """Return the words in a pickle, which include the names of all modules, classes and globals that it refers to."""
    words = set(re.findall(rb"[\w.]+", pickled))
    # In a pickle, the byte before a name holds its length and may look like a letter, so also try without it.
    return {name.decode() for word in words for name in (word, word[1:])}


def definitions_in(text: str) -> Iterator[tuple[str, ast.stmt]]:
    """Yield each name that a module's source binds at its top level, with the statement that does so."""
    return ((name, statement) for statement in _parse_without_docstrings(text).body for name in _bound_names(statement))


def check_same_modules(code: ClassCode) -> None:
    """Check that this process has imported, or would import, the same version of each module in a bundle.

    A user's process needs this check before it runs a replica, because its own modules cannot be replaced by the
    bundled ones.

    Raises:
        CodeUnavailable: a module is missing or differs, so this process cannot run a replica.
    """
    for name, module in code.modules.items():
        try:
            local = _read_source(name)
            same = local is not None and _ast_digest(_parse_without_docstrings(local.text)) == _ast_digest(
                _parse_without_docstrings(module.text)
            )
        except EnvironmentProblem:  # the file has changed since it was imported, so compare the loaded module instead
            same = _matches_source(sys.modules[name], module.text)
        if not same:
            raise CodeUnavailable(
                f"process {os.getpid()} cannot run a replica: its module {name} differs from the actor's; deploy the "
                "actor's version to this process, or call upgrade() on the actor"
            )


def _modules_named_in(pickled: bytes, own: str) -> Iterator[str]:
    """Yield the loaded modules whose names occur in a pickle. For a large pickle, yield only the user's."""
    if len(pickled) < LARGE_PICKLE_BYTES:
        return (name for name in sorted(sys.modules) if name.encode() in pickled)
    return (name for name in sorted(sys.modules) if is_user_module(name, own) and name.encode() in pickled)


def _collect_sources(names: list[str], own: str, modules: dict[str, ModuleSource]) -> None:
    """Add to ``modules`` the sources of the user's modules among ``names``, and of those that they import in turn."""
    for name in names:  # the loop appends each module's parent package and imports to the list
        if name not in modules and is_user_module(name, own) and (source := _read_source(name)) is not None:
            absent = tuple(sorted(absent_actors(getattr(sys.modules.get(name), "__spec__", None))))
            modules[name] = msgspec.structs.replace(source, defers_actors=True, absent_actors=absent)
            names += [
                name.rpartition(".")[0],
                *_imports(_parse_without_docstrings(source.text), name, source.folders is not None),
            ]


def _read_source(name: str) -> ModuleSource | None:
    """Return the source of one of the user's modules, or None if it has none, as with a C extension.

    Raises:
        EnvironmentProblem: the module's file was changed after this process imported it.
    """
    spec = find_spec(name)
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
    if name in sys.modules and _modified_since_start(file) and not _matches_source(sys.modules[name], text):
        raise EnvironmentProblem(
            f"{file} was changed after this process imported it, so the running code differs from the file; "
            "restart the process"
        )
    return ModuleSource(text, file, folders)


def _loaded_without_source(name: str, own: str) -> bool:
    """Return whether a module exists only in this process's memory, so that it must be pickled by value."""
    module = sys.modules.get(name)
    if module is None or package_of(name) in ("__main__", "rayrdma") or package_of(name) in sys.stdlib_module_names:
        return False
    spec = getattr(module, "__spec__", None)
    if spec is None:
        return True
    return is_user_module(name, own) and not isinstance(spec.loader, ExtensionFileLoader) and _read_source(name) is None


def _modified_since_start(file: str) -> bool:
    """Return whether a file was modified after this process started. A file inside an archive counts as unmodified."""
    try:
        return os.stat(file).st_mtime >= _process_start_time()
    except OSError:
        return False


def _matches_source(module: ModuleType, text: str) -> bool:
    """Return whether a loaded module matches a source text, judging by its functions and constants."""
    file = module.__file__ or ""
    try:
        written = set(map(_code_signature, _nested_code(compile(text, file, "exec", dont_inherit=True))))
    except SyntaxError:
        return False
    local = {
        code for function in _functions(module) for code in _nested_code(function.__code__) if code.co_filename == file
    }
    if not written.issuperset(_code_signature(code) for code in local if "@pytest_ar" not in code.co_names):
        return False
    if is_being_imported(module.__spec__):  # it still lacks the definitions below the running line
        return True
    tree = _parse_without_docstrings(text)
    classes = [(vars(module).get(part.name), part) for part in tree.body if isinstance(part, ast.ClassDef)]
    return _has_definitions(vars(module), tree) and all(
        _has_definitions(vars(cls) | getattr(cls, "__dataclass_fields__", {}), part)
        for cls, part in ((_plain_class(value), part) for value, part in classes)
        if isinstance(cls, type)
    )


def _plain_class(value: Any) -> Any:
    """Return the user's class if the value is a class decorated with `rayrdma.replicated`, and otherwise the value."""
    return getattr_static(value, "_kind", value)  # a static lookup, because a proxy's __getattr__ may accept any name


def _has_definitions(names: Mapping[str, Any], written: ast.Module | ast.ClassDef) -> bool:
    """Return whether a module's or class's namespace has the public functions, fields and constants in its source."""
    for part in written.body:
        function = isinstance(part, ast.FunctionDef | ast.AsyncFunctionDef)
        field = isinstance(part, ast.AnnAssign) and "__dataclass_fields__" in names
        if (function or field) and any(name not in names for name in _bound_names(part) if not name.startswith("_")):
            return False
    actual = {name: value.value if isinstance(value, Enum) else value for name, value in names.items()}
    return all(actual.get(name, ...) == value for name, value in _constants(written) if name.isupper())


@cache
def _process_start_time() -> float:
    """Return the time at which this process started, in seconds since 1970."""
    with open("/proc/self/stat") as stat:
        ticks = int(stat.read().rpartition(")")[2].split()[19])
    return time.time() - time.clock_gettime(CLOCK_BOOTTIME) + ticks / os.sysconf("SC_CLK_TCK")


def _functions(module: ModuleType) -> Iterator[FunctionType]:
    """Yield the functions of a module and of the classes that it defines."""
    parts = [vars(module)]
    for names in parts:  # the loop appends the namespace of each class that it finds
        for value in map(_plain_class, names.values()):
            value = value.__func__ if isinstance(value, classmethod | staticmethod) else value
            if isinstance(value, FunctionType):
                yield value
            elif isinstance(value, type) and value.__module__ == module.__name__ and vars(value) not in parts:
                parts.append(vars(value))  # type: ignore[arg-type]


def _nested_code(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested_code(constant)


def _code_signature(code: CodeType) -> tuple[str, bytes, str, tuple[str, ...]]:
    return code.co_qualname, code.co_code, repr(_constants_of(code)), code.co_names


def _constants_of(code: CodeType) -> list[Any]:
    return [constant for constant in code.co_consts if not isinstance(constant, CodeType)]


def _constants(tree: ast.Module | ast.ClassDef) -> Iterator[tuple[str, Any]]:
    """Yield the name and value of each assignment of a literal at the top level of a module or class."""
    for statement in tree.body:
        if isinstance(statement, ast.Assign) and isinstance(statement.value, ast.Constant):
            yield from ((name.id, statement.value.value) for name in statement.targets if isinstance(name, ast.Name))


@cache
def _parse_without_docstrings(text: str) -> ast.Module:
    """Parse a module's source, and return its syntax tree without docstrings."""
    tree = ast.parse(text)
    for part in ast.walk(tree):
        if not getattr(part, "type_params", True):  # drop an empty list of type parameters, which Python 3.11 lacks
            del part.type_params  # type: ignore[attr-defined]
        if isinstance(part, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef) and part.body:
            first = part.body[0]
            if isinstance(first, ast.Expr) and isinstance(first.value, ast.Constant):
                del part.body[0]
    return tree


@cache
def _ast_digest(tree: ast.AST) -> bytes:
    """Return a hash of a syntax tree that ignores positions and is the same under all versions of Python."""
    written = ast.dump(tree, **_AST_DUMP_OPTIONS)
    return blake2b(written.encode(), digest_size=8).digest()


def _imports(tree: ast.AST, module: str, is_package: bool) -> Iterator[str]:
    """Yield the names that the import statements in a syntax tree may import. Some may not be modules."""
    package = module if is_package else module.rpartition(".")[0]
    for part in ast.walk(tree):
        if isinstance(part, ast.Import):
            yield from (name.name for name in part.names)
        elif isinstance(part, ast.ImportFrom):
            try:
                start = resolve_name("." * part.level + (part.module or ""), package) if part.level else part.module
            # Skip a relative import that cannot be resolved. It names nothing to bundle, and fails at run time too.
            except ImportError:
                continue
            yield from (f"{start}.{name.name}" for name in part.names)
            yield start or ""


class _ScriptSource:
    """The source of a class that no module exports, such as a script's or a notebook's, and of the globals it uses.

    Attributes:
        digests: a digest of the definition of the class and of each global that it uses, by name.
        imports: the modules that these definitions import.
    """

    def __init__(self, cls: type) -> None:
        self.digests: dict[str, bytes] = {}
        self.imports: list[str] = []
        if unwritten := _values_without_source(cls):
            self.digests[""] = digest(unwritten).to_bytes(8, "big")
        if package_of(cls.__module__) not in ("__main__", "__mp_main__"):
            return
        methods = [unwrap(value) for value in vars(cls).values() if callable(value)]
        files = {value.__code__.co_filename for value in methods if isinstance(value, FunctionType)}
        defined: dict[str, list[ast.stmt]] = {}
        for file in sorted(files):
            for statement in _parse_without_docstrings("".join(linecache.getlines(file))).body:
                for name in _bound_names(statement):
                    defined.setdefault(name, []).append(statement)
        # Start with the class's name. The loop appends the names that each definition uses.
        for name in (names := [cls.__qualname__.partition(".")[0]]):
            if name in self.digests or name not in defined:
                continue
            self.digests[name] = b"".join(map(_ast_digest, defined[name]))
            if len(defined[name]) > 1:
                present = cls if name == cls.__qualname__ else vars(sys.modules[cls.__module__]).get(name)
                self.digests[name] += _definition_selector(defined[name], _plain_class(present))
            for statement in defined[name]:
                self.imports += _imports(statement, cls.__module__, False)
                names += [part.id for part in ast.walk(statement) if isinstance(part, ast.Name)]


def _definition_selector(statements: list[ast.stmt], value: Any) -> bytes:
    """Return bytes that identify which of a script's successive definitions of one name produced ``value``."""
    if type(value) in MSGPACK_TYPES:
        return repr(value).encode()
    members = vars(value).values() if isinstance(value, type) else [value]
    functions = (unwrap(member) for member in members if isinstance(member, FunctionType))
    lines = [function.__code__.co_firstlineno for function in functions if isinstance(function, FunctionType)]
    return bytes(max(lines, default=0) <= (statement.end_lineno or 0) for statement in statements)


def _values_without_source(cls: type) -> list[Any]:
    """Return the parts of a class that its source text does not show, for use in its version hash.

    These are the values in its methods' closures and, if the class has no source text, as in a REPL, all its members.
    """
    values: list[Any] = []
    parts: list[Any] = [cls]
    for part in parts:  # the loop appends the values that each part refers to
        inner: list[Any] = []
        if type(part) in MSGPACK_TYPES:
            values.append(part)
        elif isinstance(part, type | FunctionType) and part is not cls and is_importable(part):
            continue
        elif isinstance(part, type):
            members = {name: unwrap(getattr(value, "__func__", value)) for name, value in vars(part).items()}
            written = [value for value in members.values() if isinstance(value, FunctionType) and _has_source(value)]
            inner = [value for function in written for value in getclosurevars(function).nonlocals.values()]
            if not written:
                values.append(sorted(members))
                inner = [value for name, value in members.items() if name not in ("__module__", "__doc__")]
        elif isinstance(part, FunctionType):
            values += [(code.co_code, code.co_names, _constants_of(code)) for code in _nested_code(part.__code__)]
            known = getclosurevars(part)
            inner = [*(part.__defaults__ or ()), *known.nonlocals.values(), *known.globals.values()]
        parts += [each for each in inner if all(each is not other for other in parts)]
    return values


def _has_source(function: FunctionType) -> bool:
    return bool(linecache.getlines(function.__code__.co_filename, function.__globals__))


def _bound_names(statement: ast.stmt) -> Iterator[str]:
    """Yield the names that a statement binds."""
    if isinstance(statement, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
        yield statement.name
    elif isinstance(statement, ast.Import | ast.ImportFrom):
        yield from ((name.asname or name.name).partition(".")[0] for name in statement.names)
    elif isinstance(statement, ast.Assign | ast.AnnAssign | ast.AugAssign | ast.If | ast.Try):
        stored = (part for part in ast.walk(statement) if isinstance(part, ast.Name))
        yield from {part.id for part in stored if isinstance(part.ctx, ast.Store)}
