"""Imports run one way: a package imports only the layers below it, and only the libraries that belong to it."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

import rayrdma

ROOT = Path(__file__).parents[1]
CORE = (
    *("core/coroutines/event_loop", "core/serde", "core/coroutines/frames", "core/carry_over", "core/consensus"),
    *("core/state_machine", "core/coroutines", "core/inspection", "core/pools", "core/client", "core/read_only"),
    *("core/executor", "core/lifecycle"),
)
FRAMEWORK = (
    *("earlier", *CORE, "storage", "earlier/snapshot_folder"),
    *("common", "determinism", "outside", "steps", "node", "code", "watch", "construction", "spec", "persistence"),
    *("caller/sessions", "caller/refs", "caller/remote", "caller", "replica", "hosting", "services", "directory"),
    *("api", "primitives", "ui"),
)
PARTS_OF_CORE = {
    "framework/earlier/old_pickles": "framework/core/serde",
    "framework/earlier/old_rollbacks": "framework/core/state_machine",
    "framework/earlier/old_moves": "framework/core/executor",
}
"""The readers of old data that extend a package of the core, and so share its layer."""
LAYERS: tuple[tuple[str, ...], ...] = (
    ("model", "version", "interrupts", "lazy_annotations", "process_state"),
    ("events", "installed", "terminal", "text_files"),
    ("protocols",),
    ("system",),
    ("transports/blobs",),
    ("transports",),
    ("system/process", "system/ray_support"),
    *((f"framework/{package}",) for package in FRAMEWORK),
    ("testing", "integrations"),
    ("clusters",),
    # The whole laboratory lies above the framework.
    ("laboratory/user_files", "laboratory/used_files", "laboratory/units", "laboratory/samples"),
    *((f"laboratory/{module}",) for module in ("latency_tables", "sites", "links")),
    ("laboratory/faults", "laboratory/log_harness", "laboratory/costs"),
    ("laboratory/checks", "laboratory/simulator/batch", "laboratory/mutants", "laboratory/link_model"),
    ("laboratory/inputs", "laboratory/services", "laboratory/metrics"),
    ("laboratory/simulator",),
    ("actors",),
    ("laboratory/results", "doctor"),
    ("laboratory/experiment",),
    tuple(
        f"laboratory/studies/{name}" for name in ("scale", "exploration", "impossibility", "mutation_score", "topology")
    ),
    ("laboratory/studies/sweep",),
    ("laboratory/studies/tradeoff",),
    ("laboratory/studies/claims", "laboratory/bench"),
    ("cli", "pytest_plugin", "mypy_plugin", "typed"),
    ("__main__", "__init__"),
)
"""From the bottom up. Packages in the same layer do not import each other."""

LAYER = {package: layer for layer, packages in enumerate(LAYERS) for package in packages}

ONLY_IN = {
    "ray": (
        "system/ray_support/",
        "system/needs.py",
        "framework/",
        "actors/",
        "clusters/",
        "transports/ray_channel.py",
        "testing/",
    ),
    "greenlet": ("testing/world/kernel.py",),
    "pyverbs": ("transports/verbs/device.py",),
    "zmq": (
        "transports/guard.py",
        "transports/links.py",
        "transports/sockets.py",
        "transports/tcp.py",
        "transports/verbs/handshake.py",
    ),
    "nacl": ("model/signatures.py", "transports/sealed.py"),
    "aiohttp": ("ui/server.py",),
    "typer": ("cli/",),
    "optuna": ("integrations/optuna.py",),
}
"""Where a library may be imported: parts of paths inside the package."""


@cache
def modules() -> dict[str, ast.Module]:
    """The package's modules by their path in it; actors/ and clusters/ stand beside it and belong to it."""
    files = {path.relative_to(ROOT / "rayrdma").as_posix(): path for path in (ROOT / "rayrdma").rglob("*.py")}
    for beside in ("actors", "clusters"):
        files |= {path.relative_to(ROOT).as_posix(): path for path in (ROOT / beside).rglob("*.py")}
    return {name: ast.parse(path.read_text(), str(path)) for name, path in sorted(files.items())}


def package_of(module: str) -> str:
    """Return the entry of `LAYERS` that a module belongs to, given its name below ``rayrdma``."""
    parts = PARTS_OF_CORE.get(path := module.replace(".", "/"), path).split("/")
    return next((name for name in ("/".join(parts[:depth]) for depth in (4, 3, 2, 1)) if name in LAYER), "__init__")


def package_of_file(path: str) -> str:
    return package_of(path.removesuffix(".py").replace("/", "."))


@cache
def _import_statements(tree: ast.Module) -> list[ast.AST]:
    return [node for node in ast.walk(tree) if isinstance(node, ast.Import | ast.ImportFrom)]


def imports(path: str) -> Iterator[tuple[str, int]]:
    """The full names that a module imports, wherever in it, with the line."""
    package = ["rayrdma", *path.split("/")[:-1]]
    for node in _import_statements(modules()[path]):
        if isinstance(node, ast.Import):
            yield from ((alias.name, node.lineno) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            base = package[: len(package) - node.level + 1] if node.level else []
            module = ".".join([*base, *([node.module] if node.module else [])])
            for alias in node.names:
                yield f"{module}.{alias.name}", node.lineno


def imported_packages(path: str) -> Iterator[tuple[str, int]]:
    for name, line in imports(path):
        package, _, module = name.partition(".")
        if package == "rayrdma":
            yield package_of(module), line


def test_a_package_imports_only_the_layers_below() -> None:
    # A group can also run a protocol: `run` loads what that takes when it is called.
    allowed = {("framework/primitives/group.py", "actors")}
    allowed.add(("system/process/live_process.py", "laboratory/faults"))  # for annotations only
    upwards = [
        f"{path}:{line}: {package} must not import {other}"
        for path in modules()
        for package in [package_of_file(path)]
        for other, line in imported_packages(path)
        if other != package and LAYER[other] >= LAYER[package] and (path, other) not in allowed
    ]
    assert not upwards


def test_the_layers_are_in_the_order_of_the_architecture_page() -> None:
    page = (ROOT / "docs/maintainers/architecture.md").read_text(encoding="utf-8")
    table = re.findall(r"(?m)^\| (`.+?`) \|", page.partition("## The folders")[2].partition("The framework has")[0])
    rows = {folder: row for row, cell in enumerate(table) for folder in re.findall(r"`([\w/]+)/`", cell)}
    folders = {file.parent.name for file in (ROOT / "rayrdma").glob("*/__init__.py")}
    assert rows.keys() == folders
    tops = (package.partition("/")[0] for packages in LAYERS for package in packages)
    from_the_bottom = [rows[top] for top in tops if top in rows]
    assert from_the_bottom == sorted(from_the_bottom, reverse=True)
    parts = re.findall(
        r"`(\w+)/`",
        " ".join(re.findall(r"(?m)^\| (`.+?`) \|", page.partition("The framework has")[2].partition("\n## ")[0])),
    )
    assert parts[::-1] == [*dict.fromkeys(package.partition("/")[0] for package in FRAMEWORK)]


def test_a_library_is_imported_only_where_it_belongs() -> None:
    elsewhere = [
        f"{path}:{line}: {name} belongs to {places}"
        for path in modules()
        for name, line in imports(path)
        if (places := ONLY_IN.get(name.split(".", 1)[0])) and not any(place in path for place in places)
    ]
    assert not elsewhere


def test_nothing_imports_rays_experimental_channels() -> None:
    """Ray may withdraw them in any release."""
    assert not [path for path in modules() for name, _ in imports(path) if name.startswith("ray.experimental.channel")]


def test_no_modules_import_each_other_in_a_circle() -> None:
    """Not for types alone either. The error names them."""
    named = {
        f"rayrdma.{path.removesuffix('.py').replace('/', '.')}".removesuffix(".__init__"): path for path in modules()
    }
    compiled = {".".join(stub.relative_to(ROOT).with_suffix("").parts) for stub in (ROOT / "rayrdma").rglob("*.pyi")}
    there = compiled | named.keys()
    imported = {
        module: {name if name in there else name.rpartition(".")[0] for name, _ in imports(path)} - {module}
        for module, path in named.items()
    }
    TopologicalSorter(imported).prepare()


def test_what_the_simulator_runs_does_no_io() -> None:
    """No clock, no files, no network, no randomness of their own but a process's seeded one."""
    banned = {"time", "os", "io", "socket", "asyncio", "threading", "secrets", "subprocess", "pathlib", "logging"}
    allowed = {
        "core/state_machine/context.py": {"time"},  # of now(), for classes that are tested by themselves
        "core/serde/process_settings.py": {"os"},  # to notice a change of the time zone
        "core/serde/pickling.py": {"io"},  # BytesIO
        "core/serde/script_classes.py": {"secrets"},  # for the id of a class, which its pickle carries
        "earlier/old_pickles.py": {"io"},
        **{f"core/serde/{name}.py": {"io"} for name in ("conversion", "script_keys")},
        "transports/blobs/pickles.py": {"io"},
        "core/serde/state_parts.py": {"io", "threading"},  # to recognize files, conditions and threads
        # The actor's own event loop uses asyncio's tasks and locks, and none of its I/O.
        **{f"core/coroutines/event_loop/{name}.py": {"asyncio"} for name in ("loop", "refusals", "tasks")},
        **{f"core/coroutines/{name}.py": {"asyncio"} for name in ("call_table", "comparison", "scheduler")},
        "core/coroutines/callbacks.py": {"asyncio"},  # to recognize a future
        "core/coroutines/later_uses.py": {"asyncio"},  # to recognize a sleep
        **{f"core/coroutines/{name}.py": {"asyncio"} for name in ("cancellation", "completions")},  # or a queue
        "core/coroutines/dropping.py": {"asyncio"},  # to release locks and queues
        **{f"core/coroutines/frames/{name}.py": {"asyncio"} for name in ("patch_releases", "stand_ins")},
        "core/coroutines/upgrade.py": {"asyncio"},  # to recognize a timeout
        "core/coroutines/rounds.py": {"asyncio"},  # or a task group
        "core/carry_over/migration.py": {"asyncio"},  # or a future
        "core/coroutines/construction.py": {"asyncio"},
        **{f"core/serde/{name}.py": {"asyncio"} for name in ("awaitables", "declared", "references")},
        **{f"core/coroutines/frames/{name}.py": {"asyncio"} for name in ("loading", "pickler")},
        "core/serde/python_versions.py": {"asyncio", "pathlib"},  # to recognize queues and paths
        "core/state_machine/events.py": {"os"},  # to recognize rayrdma's files, and to renew a lock in a fork
        "model/native_state.py": {"io", "threading"},  # to recognize streams and thread-local objects
        "model/shared_files.py": {"os"},  # to identify the files that a protocol opens
    }
    core = "framework/core/", "framework/earlier/old_", "transports/blobs/"
    journal = [
        f"framework/storage/{name}" for name in ("journal", "epochs", "file_names", "operations", "stored_blobs")
    ]
    for path in modules():
        if path.startswith(
            ("model/", "protocols/", "laboratory/log_harness/", "system/failure_detector", *core, *journal)
        ):
            used = {name.split(".", 1)[0] for name, _ in imports(path)}
            assert banned & used == allowed.get(path.removeprefix("framework/"), set()), path


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("module", "unneeded"),
    [
        ("laboratory.checks.observation", ("protocols",)),
        ("framework.api.decorator", ("protocols", "laboratory", "actors")),
        ("framework.primitives.locks", ("protocols", "laboratory", "actors")),
        ("framework.primitives.group", ("protocols", "laboratory", "actors")),
    ],
)
def test_who_uses_one_thing_does_not_load_the_others(module: str, unneeded: tuple[str, ...]) -> None:
    """Each process that holds a replica loads the objects; only a group that runs a protocol loads the laboratory."""
    code = f"import sys, rayrdma.{module}; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True, text=True).stdout.split()
    assert f"rayrdma.{module}" in loaded
    assert not {f"rayrdma.{other}" for other in unneeded} & set(loaded)


def test_public_names_of_the_framework_come_from_its_public_packages() -> None:
    """Everything else in the framework is private."""
    framework = "rayrdma.framework.", "rayrdma.system."
    public = "rayrdma.framework.api.", "rayrdma.framework.primitives."
    stub = _import_statements(ast.parse((ROOT / "rayrdma/__init__.pyi").read_text()))
    # Type checkers see only the names that the stub imports as ``X as X``.
    sources = {alias.asname: f"rayrdma.{node.module}" for node in stub for alias in node.names}
    assert sources.keys() == set(rayrdma.__all__)
    for name, module in sources.items():
        defined_in = getattr(getattr(rayrdma, name), "__module__", "")
        if module.startswith(framework) or defined_in.startswith(framework):
            assert module.startswith(public), f"rayrdma.{name} comes from the private module {module}"


def test_names_that_work_without_ray_do_not_import_it() -> None:
    code = "import sys; from rayrdma import UsageError, now, random; assert 'ray' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)


def test_every_package_has_a_layer() -> None:
    there = {package_of_file(path) for path in modules() if not path.endswith("__init__.py")}
    assert "__init__" not in there, "give it a layer in LAYERS"
    assert {"model", "protocols", "laboratory/checks", "transports", "framework/api"} <= there


def test_an_upward_import_is_seen() -> None:
    assert ("laboratory/experiment", 1) in _packages_of(
        "from rayrdma.laboratory.experiment import Experiment", "model/x.py"
    )
    assert ("laboratory/experiment", 1) in _packages_of("from ..laboratory import experiment", "model/x.py")
    assert ("laboratory/studies/claims", 1) in _packages_of(
        "import rayrdma.laboratory.studies.claims.table", "model/x.py"
    )
    assert ("laboratory/studies/claims", 2) in _packages_of(
        "def f():\n    from ..claims import Table", "laboratory/studies/scale/x.py"
    )


def _packages_of(source: str, path: str) -> list[tuple[str, int]]:
    modules()[path] = ast.parse(source)
    try:
        return list(imported_packages(path))
    finally:
        del modules()[path]


def test_actors_and_clusters_are_seen_inside_the_package() -> None:
    for beside in ("actors", "clusters"):
        link = ROOT / "rayrdma" / beside
        assert link.is_symlink()
        assert link.resolve() == ROOT / beside


def test_the_framework_reads_no_clock_that_a_test_can_freeze() -> None:
    files = (ROOT / "rayrdma/framework").rglob("*.py")
    assert [file.name for file in files if re.search(r"(?<!`)\btime\.monotonic", file.read_text())] == []


@pytest.mark.parametrize(("before", "kind"), [("import random", "module"), ("", "function")])
def test_importing_everything_keeps_the_standard_random(before: str, kind: str) -> None:
    exec(f"{before}\nfrom rayrdma import *", namespace := {})
    assert type(namespace["random"]).__name__ == kind
