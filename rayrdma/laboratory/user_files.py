"""Imports the file of a user's protocol or behaviour, which a reference such as ``path/to/file.py:ClassName`` names."""

from __future__ import annotations

import hashlib
import importlib.util
import os
import sys
from pathlib import Path
from types import ModuleType

from rayrdma.model.errors import ProtocolError, UsageError
from rayrdma.model.tasks import describe_protocol_error
from rayrdma.text_files import check_utf8


def is_loaded_by_reference(named: type) -> bool:
    """Return whether a class comes from a file that a reference has named, and not from an import or a script."""
    file = getattr(sys.modules.get(named.__module__), "__file__", None)
    return file is not None and named.__module__ == _module_name(Path(file)) and "<locals>" not in named.__qualname__


def load_file(path: Path) -> ModuleType:
    """Import a Python file as a module. The file is executed only once; later calls return the same module."""
    path = path.resolve()
    check_utf8(str(path), "the path")  # the path is written to results and replay files, so it must be valid UTF-8
    name = _module_name(path)
    if name in sys.modules:
        return sys.modules[name]
    if not path.is_file():
        raise UsageError(f"there is no file {path}; check its path")
    spec = importlib.util.spec_from_file_location(name, path)
    if spec is None or spec.loader is None:
        raise UsageError(f"{path} is not a Python file; name a protocol as path/to/file.py:ClassName")
    try:
        importlib.util.decode_source(path.read_bytes())
    except OSError as error:
        raise UsageError(f"cannot read {path}: {error.strerror}") from error
    except (SyntaxError, UnicodeDecodeError) as error:  # SyntaxError: the encoding declaration is missing or invalid
        raise UsageError(f"{path} is not valid UTF-8 and declares no other valid encoding: {error}") from error
    if str(path.parent) not in sys.path:
        sys.path.append(str(path.parent))  # let the file import modules from its own directory
    # Neighbouring modules may import this file by its plain name. Share one module, or each class would exist twice.
    imported = sys.modules.get(path.stem)
    if getattr(imported, "__file__", None) == str(path):
        return sys.modules.setdefault(name, sys.modules[path.stem])
    names = {name} if imported is not None or _find_module_file(path.stem) != path else {name, path.stem}
    module = importlib.util.module_from_spec(spec)
    # Register the module before executing it, because its classes resolve their annotations through sys.modules.
    sys.modules.update(dict.fromkeys(names, module))
    try:
        spec.loader.exec_module(module)
    except (Exception, SystemExit) as error:
        for name in names:
            del sys.modules[name]
        raise ProtocolError(f"{path} cannot be loaded: {describe_protocol_error(error)}") from error
    return module


def _module_name(path: Path) -> str:
    # Hash the path, so that the module name is stable for this file and cannot collide with another module.
    return f"{path.stem}_{hashlib.sha256(os.fsencode(path)).hexdigest()[:8]}"


def _find_module_file(name: str) -> Path | None:
    """Return the file that ``import name`` would load, or None if there is none."""
    found = importlib.util.find_spec(name) if name.isidentifier() else None
    return Path(found.origin) if found is not None and found.origin is not None else None
