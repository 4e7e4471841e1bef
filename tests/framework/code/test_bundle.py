"""Which of the user's modules are bundled with a class."""

import importlib
import sys

from rayrdma.framework.code.bundle import bundle_class

MODEL = """
class Model:
    def get(self):
        from lazy_app.plugins import extra
        return extra.VALUE
"""


def test_a_namespace_package_inside_a_package_that_is_not_imported_yet(tmp_path, monkeypatch):
    (tmp_path / "lazy_app/plugins").mkdir(parents=True)
    (tmp_path / "lazy_app/__init__.py").touch()
    (tmp_path / "lazy_app/plugins/extra.py").write_text("VALUE = 1\n")
    (tmp_path / "lazy_model.py").write_text(MODEL)
    monkeypatch.syspath_prepend(tmp_path)
    try:
        modules = bundle_class(importlib.import_module("lazy_model").Model, {"get": False}).modules
    finally:
        sys.modules.pop("lazy_model")
    assert {*modules} == {"lazy_model", "lazy_app", "lazy_app.plugins", "lazy_app.plugins.extra"}
    assert modules["lazy_app.plugins"].folders == (str(tmp_path / "lazy_app/plugins"),)
    assert "lazy_app" not in sys.modules
