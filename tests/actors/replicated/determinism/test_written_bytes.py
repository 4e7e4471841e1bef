"""The kernel's count of written bytes shows a method's writes, whatever the method imports."""

import importlib
import py_compile
import sys

import pytest

from rayrdma.actors.replicated.determinism.install import installed
from rayrdma.actors.replicated.determinism.written_bytes import start_measuring


@pytest.mark.parametrize("writes", [False, True])
@pytest.mark.parametrize("is_compiled_by_another", [False, True])
def test_bytecode_neither_counts_as_a_write_nor_hides_one(tmp_path, monkeypatch, writes, is_compiled_by_another):
    source = tmp_path / "imported_by_a_method.py"
    source.write_text("VALUE = 1")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    if is_compiled_by_another:
        py_compile.compile(source)
    with installed():
        has_written = start_measuring()
        importlib.import_module(source.stem)
        if writes:
            (tmp_path / "draft").write_text("draft")
        assert has_written() == writes
    del sys.modules[source.stem]
