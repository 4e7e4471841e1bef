"""The commands that examine this host: ``bench`` and ``doctor``."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from rayrdma.cli.options import AsJson, check_output_path
from rayrdma.cli.output import print_command_result, progress_reporter
from rayrdma.doctor import examine, show_findings
from rayrdma.laboratory.bench.terminal import show_bench
from rayrdma.laboratory.inputs.scenario import check_choice
from rayrdma.model.errors import NotWritten

VERBS_REPORT = "rayrdma-verbs.json"


def bench(
    transport: Annotated[
        str,
        typer.Option(
            help="verbs benchmarks this host's RDMA device, and replicated actors over it on the cluster at "
            "RAY_ADDRESS if that is set; any benchmarks everything else."
        ),
    ] = "any",
    as_json: AsJson = False,
    report: Annotated[
        Path | None,
        typer.Option(
            help=f"Write the results to this JSON file. The default for verbs is {VERBS_REPORT}.",
            callback=check_output_path,
        ),
    ] = None,
) -> int:
    """Benchmark this host, and show each cost next to a baseline measured in the same run."""
    check_choice("transport", transport, ("any", "verbs"))
    if transport == "verbs":
        # Imported separately: the verbs benchmark does not need the compiled kernels.
        from rayrdma.laboratory.bench.verbs import run_verbs_bench as run_bench
    else:
        from rayrdma.laboratory.bench.suite import run_bench  # imported late: loads compiled kernels
    with nullcontext() if transport == "verbs" else _on_private_ray(), progress_reporter(lines=not as_json) as progress:
        measured = run_bench(progress)
    print_command_result(measured, as_json, show_bench)
    if report is None and transport == "verbs" and not as_json:
        report = Path(VERBS_REPORT)
    if report is not None:
        try:
            report.write_bytes(msgspec.json.format(msgspec.json.encode(measured)) + b"\n")
        except OSError as error:
            raise NotWritten(f"cannot write {report}: {error.strerror}; choose another file with --report") from error
        print(f"wrote {report}", file=sys.stderr)
    return 0


@contextmanager
def _on_private_ray() -> Iterator[None]:
    """Hide RAY_ADDRESS from benchmarks that kill actors by PID. Here, a cluster's PIDs may name other processes."""
    address = os.environ.pop("RAY_ADDRESS", None)
    try:
        yield
    finally:
        if address is not None:
            os.environ["RAY_ADDRESS"] = address


def doctor(
    address: Annotated[str | None, typer.Option(help="The Ray cluster to test; by default, RAY_ADDRESS.")] = None,
    as_json: AsJson = False,
) -> int:
    """Check which features work on this host, and which transport each pair of nodes would use."""
    findings = examine(address)
    print_command_result(findings, as_json, show_findings)
    return 0
