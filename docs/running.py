"""A Sphinx extension that runs a page's console commands during the build, and inserts their output.

Only the laboratory's tutorial and the command reference are processed. If a command has a trailing comment, the
comment's text must appear in the command's output. A command without a comment must exit with code 0. Otherwise the
build fails. A diagram that a command writes is embedded in the page.
"""

from __future__ import annotations

import atexit
import multiprocessing
import os
import re
import shlex
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.errors import SphinxError

from rayrdma.cli import main
from tests.ray_home import use_ray_home

ROOT = Path(__file__).parent.parent
PAGES = ("laboratory/tutorial/", "reference/command")
"""The commands of other pages may need a running cluster, so ``tests/test_docs.py`` runs them."""
DIAGRAM = re.compile(r"^  diagram +(\S+)\n", re.MULTILINE)
PATHS = re.compile(r"^  (?:folder|diagram) .*\n", re.MULTILINE)
"""Output lines with paths in the build's temporary directory. They are removed, because readers have no such files."""
COMMAND_TIMEOUT_S = 300
HEIGHT = re.compile(r"<svg[^>]*height:(\d+)px")
MARGINS_PX = 890
"""The height of everything above and below the drawing on a diagram's page."""
DECISION_LINE_PX = 29
"""The height of one line in the list of decisions on a diagram's page."""


class Failed(SphinxError):
    """A command on a page timed out, failed, or did not print what the page expects."""

    category = "documentation command failed"


class Workspace:
    """The temporary working directory of the commands, with links to the project's docs and examples."""

    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="rayrdma-docs-"))
        atexit.register(shutil.rmtree, self.folder, ignore_errors=True)
        for name in ("docs", "examples"):
            (self.folder / name).symlink_to(ROOT / name)
        (self.folder / "runs").mkdir()
        self.commands = 0

    def run(self, line: str) -> str:
        """Run one command line and return its standard output. Raise `Failed` if the outcome is not as expected."""
        command, _, expected = (part.strip() for part in line.partition("# "))
        with tempfile.NamedTemporaryFile("r") as output, tempfile.NamedTemporaryFile("r") as errors:
            process = PROCESSES.Process(target=execute, args=(command, self.folder, output.name, errors.name))
            process.start()
            process.join(COMMAND_TIMEOUT_S)
            if process.exitcode is None:
                process.kill()
                raise Failed(f"{command!r} did not finish within {COMMAND_TIMEOUT_S} seconds")
            stdout, stderr = output.read(), errors.read()
        self.commands += 1
        if expected not in " ".join(stdout.split()) if expected else process.exitcode:
            raise Failed(f"{command!r} differs from its page (exit code {process.exitcode}): {stdout}{stderr}")
        return stdout.replace(f"{self.folder.resolve()}/", "")  # the reader works in another directory


PROCESSES = multiprocessing.get_context("forkserver")
PROCESSES.set_forkserver_preload(["rayrdma.cli"])
"""Commands fork from a server that has imported rayrdma, because importing takes ten times as long as most commands."""


def execute(command: str, folder: Path, output: str, errors: str) -> None:
    """Run a command in this process, redirect its output to the given files, and exit with its exit code."""
    for descriptor, file in ((1, output), (2, errors)):
        os.dup2(os.open(file, os.O_WRONLY), descriptor)
    os.chdir(folder)
    os.environ |= {"NO_COLOR": "1", "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    program, *arguments = shlex.split(command)
    if program != "rayrdma":
        os.execlp("sh", "sh", "-c", command)
    sys.argv = [program, *arguments]
    sys.exit(main())


def run_all(app: Sphinx, tree: nodes.document) -> None:
    """Run the commands in a page's console blocks, and insert their output below each block."""
    page = app.env.docname
    if not page.startswith(PAGES):
        return
    workspace: Workspace = app.workspace  # type: ignore[attr-defined]
    for block in list(tree.findall(nodes.literal_block)):
        if block.get("language") != "console":
            continue
        below: list[nodes.Node] = []
        for line in block.astext().splitlines():
            stdout = workspace.run(line.removeprefix("$ "))
            diagram = DIAGRAM.search(stdout)
            if stdout := PATHS.sub("", stdout).strip("\n"):
                below.append(nodes.literal_block(stdout, stdout, language="text"))
            if diagram is not None:
                below.append(show(app, workspace, workspace.folder / diagram[1]))
        text = "\n".join(re.sub(r"\s+# .*", "", line) for line in block.astext().splitlines())
        block.replace_self([nodes.literal_block(text, text, language="console"), *below])


def show(app: Sphinx, workspace: Workspace, diagram: Path) -> nodes.raw:
    """Copy a diagram into the site, and return HTML that embeds it and links to it."""
    # The name includes the page, so that an incremental build does not overwrite the diagrams of other pages.
    name = f"{Path(app.env.docname).name}-{workspace.commands}.html"
    kept = Path(app.outdir) / "diagrams" / name
    kept.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(diagram, kept)
    up = "../" * app.env.docname.count("/")
    page = diagram.read_text()
    height = MARGINS_PX + DECISION_LINE_PX * page.count("<li class") + max(map(int, HEIGHT.findall(page)))
    return nodes.raw(
        "",
        f'<div class="diagram" style="height:{0.75 * height:.0f}px"><iframe src="{up}diagrams/{name}" '
        f'style="height:{height}px" title="the run as a diagram" loading="lazy"></iframe></div>'
        f'<p class="alone"><a href="{up}diagrams/{name}">open the diagram on its own page</a></p>',
        format="html",
    )


def setup(app: Sphinx) -> dict[str, Any]:
    """Register the extension with Sphinx."""
    use_ray_home()  # the tutorial's last page starts Ray
    app.workspace = Workspace()  # type: ignore[attr-defined]
    app.connect("doctree-read", run_all)
    app.connect("build-finished", lambda app, error: print(f"{app.workspace.commands} commands were run"))
    return {"parallel_read_safe": False}
