"""Extracts the history of one memory's registers from a run, for a linearizability check.

Each register must behave as a linearizable compare-and-swap register. Only events that processes observed are used, so
the log of a live run is sufficient. An operation without a response, for example after a crash, has an unknown outcome,
and a refused one has failed. A *block* read, which reads a range or a whole region, is atomic only per register. It is
therefore recorded as one read per register, each by a separate client.
"""

from __future__ import annotations

from collections.abc import Iterator

from rayrdma.model.errors import NoSuchRegister
from rayrdma.model.operations import COMPARE_AND_SWAP, READ, READ_RANGE, READ_REGION, WRITE, WRITE_RANGE
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.trace import Issued, Responded

from . import specifications
from .history import History
from .observation import Observation
from .specifications import READ as READS
from .specifications import CompareAndSwapRegister

OPERATIONS = {READ: READS, WRITE: specifications.WRITE, COMPARE_AND_SWAP: specifications.COMPARE_AND_SWAP}
"""Maps each single-register memory operation to its name in the specification."""


def memory_history(observation: Observation, memory: int, region: str) -> History:
    """Return the history of the registers in one region of one memory, keyed by register number.

    Clients are named ``p0``, ``p1`` and so on. When ``p0`` reads register 3 as part of a block, that read is attributed
    to the client ``p0[3]``.

    Raises:
        NoSuchRegister: the region does not exist, or only spans other regions and has no registers itself.
        UsageError: a register held an unhashable value.
    """
    places = {place.name: dict(_registers(observation, place.name, region)) for place in observation.regions}
    if not places.get(region):
        own = ", ".join(place.name for place in observation.regions if not place.covers)
        raise NoSuchRegister(f"no region {region!r} has registers of its own; choose one of {own}")
    history = History(CompareAndSwapRegister())
    # (process, operation number) -> [(client, index of its result in a block read, or None)].
    in_flight: dict[tuple[int, int], list[tuple[str, int | None]]] = {}
    for event in observation.log if observation.trace is None else observation.trace:
        if type(event) is Issued and event.memory == memory:
            parts = in_flight[event.process, event.number] = []
            if event.operation is READ_REGION:
                for position, register in places[event.region].items():
                    parts.append((f"p{event.process}[{register}]", position))
                    history.invoke(f"p{event.process}[{register}]", register, READS)
            elif event.operation is READ_RANGE and event.region == region:
                for position in range(event.argument):
                    client = f"p{event.process}[{event.register + position}]"
                    parts.append((client, position))
                    history.invoke(client, event.register + position, READS)
            elif event.operation is WRITE_RANGE and event.region == region:
                for register, value in enumerate(event.argument, event.register):
                    parts.append((f"p{event.process}[{register}]", None))
                    history.invoke(f"p{event.process}[{register}]", register, specifications.WRITE, value)
            elif event.operation in OPERATIONS and event.region == region:
                parts.append((f"p{event.process}", None))
                history.invoke(f"p{event.process}", event.register, OPERATIONS[event.operation], event.argument)
        elif type(event) is Responded:
            parts = in_flight.pop((event.process, event.number), [])
            for client, place in parts:
                if event.response is NAK and len(parts) > 1 and place is None:
                    continue  # A refused range write may have written some registers, so its outcome stays unknown.
                if event.response is NAK:
                    history.fail(client)
                elif place is not None:
                    history.ok(client, event.response[place])
                else:
                    history.ok(client, None if event.response is ACK else event.response)
    return history


def _registers(observation: Observation, block: str, region: str) -> Iterator[tuple[int, int]]:
    """Yield (index in ``block``, register) for each register of ``region`` that a read of ``block`` returns.

    ``block`` names a region, which may be one that spans several others.
    """
    regions = {place.name: place for place in observation.regions}
    position = 0
    for name in regions[block].covers or (block,):
        for register in range(regions[name].registers):
            if name == region:
                yield position, register
            position += 1
