"""The replay file, which records every scheduling choice of a simulated run so that it can be reproduced exactly."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from rayrdma.laboratory.faults.byzantine import resolve_behaviour
from rayrdma.laboratory.faults.plan import (
    Byzantine,
    ClockSkew,
    Crash,
    Down,
    Fault,
    LostCompletion,
    Partition,
    Pause,
    Restart,
)
from rayrdma.laboratory.inputs.reference import LOGS, reference_to, resolve
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.simulator.engine import Choices
from rayrdma.laboratory.sites import Sites
from rayrdma.model.errors import ProtocolError, RayrdmaError, UsageError
from rayrdma.model.graph import Graph
from rayrdma.model.regions import Value
from rayrdma.text_files import read_text
from rayrdma.version import VERSION as RAYRDMA_VERSION

FORMAT = "rayrdma-replay"
VERSION = 3
NO_RENAMES: Mapping[str, str] = {}


class NotReproduced(RayrdmaError):
    """A replay differs from its recording, usually because the protocol or the library has changed. Exit code 65."""

    exit_code = 65


class Blob(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A wrapper for an input of type bytes, which JSON cannot represent directly."""

    base64: bytes


class RecordedByzantine(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A Byzantine process in a replay file. ``behaviour`` is a built-in name or ``path/to/file.py:ClassName``."""

    process: int
    behaviour: str


class PlannedFault(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """One fault in a replay file. Exactly one field is set, and its name gives the type of the fault."""

    crash: Crash | None = None
    pause: Pause | None = None
    byzantine: RecordedByzantine | None = None
    lost_completion: LostCompletion | None = None
    clock_skew: ClockSkew | None = None
    partition: Partition | None = None
    restart: Restart | None = None
    down: Down | None = None

    def __post_init__(self) -> None:
        if sum(planned is not None for planned in msgspec.structs.astuple(self)) != 1:
            raise ValueError(
                "a fault must be exactly one of a crash, a restart, a pause, a Byzantine process, a lost completion, "
                "a clock skew, a partition or a downtime"
            )

    def fault(self, renamed: Mapping[str, str]) -> Fault:
        """Return the `Fault`. ``renamed`` maps recorded names of Byzantine behaviours to the names to use instead."""
        (planned,) = filter(None, msgspec.structs.astuple(self))
        if isinstance(planned, RecordedByzantine):
            return Byzantine(planned.process, resolve_behaviour(renamed.get(planned.behaviour, planned.behaviour)))
        fault: Fault = planned
        return fault


FAULT_FIELDS: dict[type[Fault], str] = {
    Crash: "crash",
    Pause: "pause",
    LostCompletion: "lost_completion",
    ClockSkew: "clock_skew",
    Partition: "partition",
    Restart: "restart",
    Down: "down",
}
"""Maps each fault type to the `PlannedFault` field that holds it."""


class RecordedLinks(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The fields of `Links` in a replay file, which holds a matrix of latencies itself instead of its file's name."""

    latency: float | Sites
    jitter: float
    loss: float
    bandwidth: float | None
    cpu: float
    ordered: bool


class ReplayHeader(msgspec.Struct, frozen=True):
    """The fields that identify a replay file and its format version. They are decoded before the rest."""

    format: str
    version: int


class Replay(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The content of a replay file.

    Attributes:
        protocol: a built-in name, or ``path/to/file.py:ClassName``.
        choices: the scheduling choices of each round.
        trace_sha256: the digest of the trace that these choices produced.
        versions: the versions of Python and the packages that recorded the run.
    """

    protocol: str
    inputs: list[str | bool | int | float | Blob]
    memories: int
    faults: list[PlannedFault]
    seed: int
    schedule: str
    register_bytes: int | None
    graph: Graph | None
    choices: list[Choices]
    trace_sha256: str
    versions: dict[str, str]
    format: str = FORMAT
    version: int = VERSION
    duration: float | msgspec.UnsetType = msgspec.UNSET
    links: RecordedLinks | msgspec.UnsetType = msgspec.UNSET

    def scenario(self, renamed: Mapping[str, str] = NO_RENAMES) -> Scenario:
        """Return the recorded scenario. ``renamed`` maps recorded behaviour names to the names to use instead.

        Raises:
            UsageError: the protocol no longer exists.
        """
        return Scenario(
            protocol=resolve(self.protocol),
            inputs=tuple(value.base64 if isinstance(value, Blob) else value for value in self.inputs),
            memories=self.memories,
            faults=tuple(planned.fault(renamed) for planned in self.faults),
            seed=self.seed,
            rounds=len(self.choices),
            schedule=self.schedule,
            register_bytes=self.register_bytes,
            graph=self.graph,
            duration=self.duration or None,
            links=Links(*msgspec.structs.astuple(self.links)) if self.links else None,
        )


def encode_replay(scenario: Scenario, choices: list[Choices], trace_sha256: str, versions: dict[str, str]) -> bytes:
    """Return the content of a run's replay file, as JSON."""
    replay = Replay(
        protocol=reference_to(scenario.protocol),
        inputs=[_encode_input(value) for value in scenario.inputs],
        memories=scenario.memories,
        faults=[_encode_fault(fault) for fault in scenario.faults],
        seed=scenario.seed,
        schedule=scenario.schedule,
        register_bytes=scenario.register_bytes,
        graph=scenario.graph,
        choices=choices,
        trace_sha256=trace_sha256,
        versions=versions,
        duration=scenario.duration or msgspec.UNSET,
        links=RecordedLinks(**vars(scenario.links)) if scenario.links else msgspec.UNSET,
    )
    return msgspec.json.encode(replay)


def load_replay(path: Path) -> Replay:
    """Read and validate a replay file.

    Raises:
        UsageError: the file cannot be read, or is not a replay file of this version.
    """
    hint = "pass the replay.json from a simulated run's folder"
    content = read_text(path, hint)
    try:
        heading = msgspec.json.decode(content, type=ReplayHeader)
    except msgspec.MsgspecError as error:
        raise UsageError(f"{path} is not a replay file; {hint}") from error
    if heading.format != FORMAT:
        raise UsageError(f"{path} is a {heading.format!r} file, not a {FORMAT!r} one; {hint}")
    if heading.version != VERSION:
        raise UsageError(
            f"{path} has version {heading.version} of the replay format, but this rayrdma reads version {VERSION}; "
            "replay it with the rayrdma that wrote it"
        )
    try:
        replay = msgspec.json.decode(content, type=Replay)
    except msgspec.MsgspecError as error:
        raise UsageError(f"{path} is a corrupt replay file: {error}; {hint}") from error
    if not replay.choices:
        raise UsageError(f"{path} is a corrupt replay file: it has no round; {hint}")
    return replay


@contextmanager
def explain_changed_log(file: Path | str, recorded: Replay) -> Iterator[None]:
    """If the replay of a built-in log fails and another version recorded it, raise `NotReproduced` with that cause.

    The logs run the consensus core and the client of replicated actors, so their steps change between releases. The
    recorded choices then drive a different run, in which a Byzantine process may also make the protocol raise.
    """
    try:
        yield
    except (NotReproduced, ProtocolError) as error:
        recorded_with = recorded.versions.get("rayrdma", RAYRDMA_VERSION)
        if recorded.protocol not in LOGS or recorded_with == RAYRDMA_VERSION:
            raise
        raise NotReproduced(
            f"{file} is not reproduced: it was recorded with rayrdma {recorded_with}, whose {recorded.protocol} takes "
            f"different steps than in {RAYRDMA_VERSION}; replay it with the release that recorded it, or record a new "
            f"run with `rayrdma run {recorded.protocol}`"
        ) from error


def _encode_input(value: Value) -> Any:
    return Blob(value) if isinstance(value, bytes) else value


def _encode_fault(fault: Fault) -> PlannedFault:
    if isinstance(fault, Byzantine):
        return PlannedFault(byzantine=RecordedByzantine(fault.process, reference_to(fault.does)))
    named: dict[str, Any] = {FAULT_FIELDS[type(fault)]: fault}
    return PlannedFault(**named)
