"""Loads a protocol of a sweep, with its Byzantine behaviours, into a form that can be sent to any node."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from rayrdma.actors import by_value
from rayrdma.clusters.isolation import call_isolated
from rayrdma.laboratory.faults.plan import Byzantine
from rayrdma.laboratory.faults.tolerance import has_graph_tolerance
from rayrdma.laboratory.inputs.reference import (
    check_protocol,
    parameters_of,
    parse_byzantine,
    reference_to,
    resolve,
    with_parameters,
)
from rayrdma.laboratory.results.repetition import is_user_code
from rayrdma.laboratory.services.service import Service
from rayrdma.laboratory.simulator.batch.shard import COMMON, LOCAL
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.protocols.hybrid_ben_or import HybridBenOr, HybridBenOrCommonCoin
from rayrdma.protocols.mm_paxos import MMPaxos

from .code_digest import digest_protocol
from .settings import LIVE

ARRAY_COINS: dict[type[Protocol], str] = {HybridBenOr: LOCAL, HybridBenOrCommonCoin: COMMON, MMPaxos: COMMON}
"""The protocols of the array engine, each with the ``--coin`` of ``rayrdma scale``."""


@dataclass(frozen=True)
class SweptProtocol:
    """One protocol of a sweep, in a form that a worker on any node can load.

    Attributes:
        reference: the protocol as the user has named it, for the command that repeats a run. It is empty for a user's
            class object, whose file may not define the same class.
        replayed_as: its reference in a replay file.
        behaviours_replayed_as: the reference of each Byzantine process's behaviour in a replay file.
        pickled: its class and the Byzantine faults or, if those cannot be pickled, their references. They are pickled
            together, so that a behaviour sends the very classes of messages that the protocol declares.
        digest: that of its code and of the user's behaviours.
        parameters: the class attributes that an axis can set, with their values.
        coin: its entry in `ARRAY_COINS`, or None.
        has_graph_tolerance: whether its bound is the graph's Byzantine one, and not that for crashes.
        is_user_code: whether it or a behaviour is defined outside rayrdma.
        has_samples: whether its notes are measurements. Those of a built-in protocol only serve its checks.
        added_paths: the entries that loading its file has added to ``sys.path``, each with its position.
    """

    name: str
    reference: str
    replayed_as: str
    behaviours_replayed_as: Mapping[int, str]
    pickled: bytes
    digest: str
    parameters: Mapping[str, Any]
    decides: bool
    is_service: bool
    needs_graph: bool
    coin: str | None
    has_graph_tolerance: bool
    is_user_code: bool
    has_samples: bool
    added_paths: tuple[tuple[int, str], ...]

    @classmethod
    def of(cls, named: str | type[Protocol], engine: str, byzantine: str) -> SweptProtocol:
        """Load a protocol, and the behaviours that the text of ``--byzantine`` names.

        Raises:
            UsageError, ProtocolError: there is no such protocol, or its file cannot be loaded.
        """
        # A new worker sees the current version of a file, and has a fixed hash seed, so a list that is built from a set
        # has the same digest at every start. The driver of a live run needs the file's modules itself.
        names_file = ":" in str(named) or any(part.count(":") > 1 for part in byzantine.split(","))
        if isinstance(named, str) and names_file and engine != LIVE:
            return call_isolated(partial(cls._of, named, engine, byzantine), is_fresh=True)
        return cls._of(named, engine, byzantine)

    @classmethod
    def _of(cls, named: str | type[Protocol], engine: str, byzantine: str) -> SweptProtocol:
        known_paths = {*sys.path}
        protocol = resolve(named) if isinstance(named, str) else check_protocol(named)
        absolute = reference_to(protocol)
        reference = named if isinstance(named, str) else absolute if absolute == protocol.name else ""
        replayed_as = reference if reference and is_in_job_directory(absolute) else absolute
        faults = parse_byzantine(byzantine)
        written = (part.partition(":")[2].strip() for part in byzantine.split(",") if part.strip())
        behaviours_replayed_as = {
            fault.process: text if is_in_job_directory(reference_to(fault.does)) else reference_to(fault.does)
            for fault, text in zip(faults, written, strict=True)
        }
        # The digest comes first, because it loads the modules that the protocol imports late.
        digests = [digest_protocol(protocol, checks_files=isinstance(named, str))]
        behaviours = [*dict.fromkeys(fault.does for fault in faults)]
        digests += (digest_protocol(each, checks_files=True) for each in behaviours if is_user_code([each]))
        try:
            pickled = by_value.dump((protocol, faults), [protocol, *behaviours])
        except UsageError:  # it uses a lock or an open file, say, so each worker must load the file itself
            if not reference or engine == LIVE:
                raise
            references = ",".join(f"p{fault.process}:{behaviours_replayed_as[fault.process]}" for fault in faults)
            pickled = by_value.dump((replayed_as, references), [])
        return cls(
            name=protocol.name,
            reference=reference,
            replayed_as=replayed_as,
            behaviours_replayed_as=behaviours_replayed_as,
            pickled=pickled,
            digest=" ".join(map(str, digests)),
            parameters=parameters_of(protocol) if is_user_code([protocol]) else {},
            decides=protocol.decides,
            is_service=issubclass(protocol, Service),
            needs_graph=protocol.needs_graph,
            coin=ARRAY_COINS.get(protocol),
            has_graph_tolerance=has_graph_tolerance(protocol),
            is_user_code=is_user_code([protocol, *behaviours]),
            has_samples=is_user_code([protocol]),
            added_paths=tuple((position, path) for position, path in enumerate(sys.path) if path not in known_paths),
        )

    def load(self, parameters: Sequence[str]) -> tuple[type[Protocol], list[Byzantine]]:
        """Return, in a worker, the class with parameters such as ``k=2``, and the Byzantine faults.

        Raises:
            EnvironmentProblem: the class could not be pickled, and this node lacks its file.
        """
        for position, path in self.added_paths:
            if path not in sys.path:
                sys.path.insert(position, path)
        protocol, faults = by_value.load(self.pickled)
        if isinstance(protocol, str):
            try:
                protocol, faults = resolve(protocol), parse_byzantine(faults)
            except UsageError as error:
                why = f"{self.name} cannot be pickled, so every node needs its file"
                raise EnvironmentProblem(f"{why}: {error}") from error
        return with_parameters(protocol, tuple(parameters)) if parameters else protocol, faults


def is_in_job_directory(path: object) -> bool:
    """Return whether an absolute path lies in Ray's temporary copy of a job's working directory."""
    return "/runtime_resources/working_dir_files/" in str(path)
