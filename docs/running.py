"""A Sphinx extension that runs the commands of a page while the site is made, and shows what came of them.

It does so in the tutorial and in the reference. What stands behind a command as a comment has to be in its output, or
the site is not made; without a comment the command has to end with exit code 0. Diagrams become a part of the page.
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

ROOT = Path(__file__).parent.parent
PAGES = ("laboratory/tutorial/", "reference/")
DIAGRAM = re.compile(r"^  diagram +(\S+)\n", re.MULTILINE)
PATHS = re.compile(r"^  (?:folder|diagram) .*\n", re.MULTILINE)
"""What says where something was written: elsewhere, when somebody reads this."""
SECONDS = 300
HEIGHT = re.compile(r"<svg[^>]*height:(\d+)px")
AROUND, LINE = 855, 29
"""Pixels of a diagram's page above and below its drawing, and of each line there that tells of a decision."""


class Failed(SphinxError):
    """A command of a page does not do what the page says."""

    category = "a command of the documentation"


class Workshop:
    """Where commands run: a folder with the project's files in it, in which they may write."""

    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="rayrdma-docs-"))
        atexit.register(shutil.rmtree, self.folder, ignore_errors=True)
        for name in ("docs", "examples"):
            (self.folder / name).symlink_to(ROOT / name)
        (self.folder / "runs").mkdir()
        self.commands = 0

    def run(self, line: str) -> str:
        """What a command prints."""
        command, _, expected = (part.strip() for part in line.partition("# "))
        with tempfile.NamedTemporaryFile("r") as output, tempfile.NamedTemporaryFile("r") as errors:
            process = PROCESSES.Process(target=carry_out, args=(command, self.folder, output.name, errors.name))
            process.start()
            process.join(SECONDS)
            if process.exitcode is None:
                process.kill()
                raise Failed(f"{command!r} takes more than {SECONDS} seconds")
            said, trouble = output.read(), errors.read()
        self.commands += 1
        if expected not in " ".join(said.split()) if expected else process.exitcode:
            raise Failed(f"{command!r} ended with {process.exitcode}, and not as its page says: {said}{trouble}")
        return said


PROCESSES = multiprocessing.get_context("forkserver")
PROCESSES.set_forkserver_preload(["rayrdma.cli"])
"""They have imported the library when they begin, which else takes ten times as long as what most commands do."""


def carry_out(command: str, folder: Path, output: str, errors: str) -> None:
    """Run a command in this process, which ends with it."""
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
    """Put what each command prints below it."""
    page = app.env.docname
    if not page.startswith(PAGES):
        return
    workshop: Workshop = app.workshop  # type: ignore[attr-defined]
    for block in list(tree.findall(nodes.literal_block)):
        if block.get("language") != "console":
            continue
        below: list[nodes.Node] = []
        for line in block.astext().splitlines():
            said = workshop.run(line.removeprefix("$ "))
            diagram = DIAGRAM.search(said)
            if said := PATHS.sub("", said).strip("\n"):
                below.append(nodes.literal_block(said, said, language="text"))
            if diagram is not None:
                below.append(show(app, workshop, workshop.folder / diagram[1]))
        text = "\n".join(re.sub(r"\s+# .*", "", line) for line in block.astext().splitlines())
        block.replace_self([nodes.literal_block(text, text, language="console"), *below])


def show(app: Sphinx, workshop: Workshop, diagram: Path) -> nodes.raw:
    """A diagram within the page, with a link to it alone."""
    # Named after its page: where only some pages are made anew, the diagrams of the others stay as they are.
    name = f"{Path(app.env.docname).name}-{workshop.commands}.html"
    kept = Path(app.outdir) / "diagrams" / name
    kept.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(diagram, kept)
    up = "../" * app.env.docname.count("/")
    page = diagram.read_text()
    height = AROUND + LINE * page.count("<li class") + max(map(int, HEIGHT.findall(page)))
    return nodes.raw(
        "",
        f'<div class="diagram" style="height:{0.75 * height:.0f}px"><iframe src="{up}diagrams/{name}" '
        f'style="height:{height}px" title="the run as a diagram" loading="lazy"></iframe></div>'
        f'<p class="alone"><a href="{up}diagrams/{name}">the diagram alone</a></p>',
        format="html",
    )


def setup(app: Sphinx) -> dict[str, Any]:
    """For Sphinx."""
    app.workshop = Workshop()  # type: ignore[attr-defined]
    app.connect("doctree-read", run_all)
    app.connect("build-finished", lambda app, error: print(f"{app.workshop.commands} commands were run"))
    return {"parallel_read_safe": False}
