"""Parse DOT with Graphviz's own parser, which the wheels of pygraphviz include.

The parser runs in a worker process, because it reports errors only on the process's standard error.
"""

from __future__ import annotations

import os
import re
import tempfile
import uuid
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from rayrdma.model.errors import UsageError

from .isolation import WorkerCrashed, call_isolated
from .parsed_graph import ParsedGraph
from .weights import WEIGHT_NAMES

_AFTER_GRAPH = re.compile(r"(?:[\s;]|//.*|#.*|/\*(?s:.*?)\*/)*+")
"""What may follow the closing brace: white space and comments."""
_LINE_BREAK = re.compile(r"\\[nlr]")
_WEIGHT_NAMES = [name.encode() for name in WEIGHT_NAMES]


def read_dot(text: str, file: Path) -> ParsedGraph:
    """Parse a DOT graph. In a ``digraph``, an edge with ``dir=both`` or ``dir=none`` goes both ways."""
    try:
        return call_isolated(partial(_parse, text, file))
    except WorkerCrashed as error:
        raise UsageError(f"Graphviz cannot read {file} ({error}); save the graph as an edge list") from error


def _parse(text: str, file: Path) -> ParsedGraph:
    # AGraph would create several Python objects for each edge, which takes longer than parsing.
    from pygraphviz import graphviz

    # Graphviz stops after the first graph. A marker node before the last brace shows whether it has read everything.
    marker = uuid.uuid4().hex
    body, brace, rest = text.rpartition("}")
    handle = _read_graph(f'{body} "{marker}" }}' if brace else text, file, marker)
    try:
        graph = _convert(handle, file)
    finally:
        graphviz.agclose(handle)
    if graph.names.pop(marker, None) is None or not _AFTER_GRAPH.fullmatch(rest):
        raise UsageError(f"{file} continues after the '}}' that closes its graph; save exactly one graph")
    return graph


def _read_graph(text: str, file: Path, marker: str) -> Any:
    """Return Graphviz's handle of the first graph in ``text``, or raise its first message as a `UsageError`."""
    from pygraphviz import graphviz

    with tempfile.TemporaryFile() as source, tempfile.TemporaryFile() as messages:
        source.write(text.encode())
        source.seek(0)
        stderr = os.dup(2)
        os.dup2(messages.fileno(), 2)
        try:
            handle = graphviz.agread(source, None)
        except ValueError:
            handle = None
        finally:
            os.dup2(stderr, 2)
            os.close(stderr)
        messages.seek(0)
        message = messages.readline(200).decode(errors="replace").strip()
    # A warning counts too: Graphviz warns, and continues, when it splits a name such as 1a into two nodes.
    if handle is None or message:
        cause = message.removeprefix("Error: ").removeprefix("Warning: ").replace(marker, "}") or "no graph found"
        example = 'graph { a -- "1b" }'
        raise UsageError(f"{file} is not valid DOT: {cause!r}; expected a graph like {example}")
    return handle


def _convert(handle: Any, file: Path) -> ParsedGraph:
    from pygraphviz import graphviz

    graph, is_digraph = ParsedGraph(file), bool(graphviz.agisdirected(handle))
    for node in _iterate(graphviz.agfstnode(handle), partial(graphviz.agnxtnode, handle)):
        name = _name(graphviz.agnameof(node), file)
        label = (graphviz.agget(node, b"label") or b"").decode()
        graph.node(name, _LINE_BREAK.sub(" ", label).replace(r"\N", name).strip())
        for edge in _iterate(graphviz.agfstout(handle, node), partial(graphviz.agnxtout, handle)):
            directed = is_digraph and graphviz.agget(edge, b"dir") not in (b"both", b"none")
            weight = next(filter(None, (graphviz.agget(edge, each) for each in _WEIGHT_NAMES)), b"").decode()
            graph.edge(name, _name(graphviz.agnameof(graphviz.aghead(edge)), file), directed, weight=weight)
    return graph


def _name(name: bytes | None, file: Path) -> str:
    if name is None:  # Graphviz treats such a node as anonymous, and forgets its name
        raise UsageError(f"{file} has a node whose name is empty or starts with '%'; rename it")
    return name.decode()


def _iterate(item: Any, following: Callable[[Any], Any]) -> Iterator[Any]:
    while item is not None:
        yield item
        item = following(item)
