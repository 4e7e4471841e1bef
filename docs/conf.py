"""Sphinx configuration for `make docs`."""

import sys
from pathlib import Path
from typing import Any

from sphinx import addnodes

sys.path[:0] = [str(Path(__file__).parent), str(Path(__file__).parents[1])]

project = "rayrdma"
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "running"]
exclude_patterns = ["_build"]
html_theme = "furo"
html_title = "rayrdma"
html_show_copyright = False
html_static_path = ["_static"]
html_css_files = ["running.css"]
myst_heading_anchors = 3
autodoc_member_order = "bysource"
napoleon_use_ivar = True
python_maximum_signature_line_length = 100


def hide_internal_modules(app: Any, tree: Any) -> None:
    """Drop the module prefix of classes that `rayrdma` does not export, so that readers do not import them by it."""
    for prefix in list(tree.findall(addnodes.desc_addname)):
        if prefix.astext().startswith(("rayrdma.framework.", "rayrdma.model.")):
            prefix.parent.remove(prefix)


def setup(app: Any) -> None:
    """Register the hook above with Sphinx."""
    app.connect("doctree-read", hide_internal_modules)
