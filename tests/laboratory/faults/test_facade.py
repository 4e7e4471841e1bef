"""A facade sees every value that its execution stores, and otherwise behaves like the process behind it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from rayrdma import Behaviour, Byzantine, Crash, Experiment, Facade, Protocol, Region, ScalingConfig, everyone
from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.model.operations import COMPARE_AND_SWAP
from rayrdma.model.trace import Issued, Sent
from tests.spy import spy

STORES: dict[str, Callable[[Any], Any]] = {
    "write": lambda process: process.write(0, "cells", 0, "a"),
    "write_all": lambda process: process.first(1, process.write_all([0], "cells", 0, "a")),
    "write_each": lambda process: process.write_each("cells", 0, "a", 1),
    "write_range": lambda process: process.write_range(0, "cells", 0, ["a"]),
    "compare_and_swap": lambda process: process.compare_and_swap(0, "cells", 0, None, "a"),
}


def attack(act: Callable[[Any], Any], writes: Callable[[int, Any], Any], *faults: Crash) -> tuple[str, list[Any]]:
    """Let p1 await ``act`` behind a facade. Return the registers that p2 then reads, and the results of ``act``."""
    results, record = spy()

    class Copy(Protocol):
        name = "copy"

        @classmethod
        def regions(cls, n):
            return [Region("cells", 5, everyone(n), of=str)]

        async def propose(self, value):
            if self.process.id == 1:
                record(await act(self.process))
            await self.process.sleep(50)
            self.process.decide("".join(cell or "-" for cell in await self.process.read_region(0, "cells")))

    class Tampering(Facade):
        def writes(self, memory, region, register, value):
            return writes(register, value)

    class Tamperer(Behaviour):
        name = "tamperer"

        async def run(self, value):
            self.act(Tampering(self.process), value)
            await self.go_on()

    scenario = Experiment(Copy, scaling=ScalingConfig(memories=1), faults=[Byzantine(1, Tamperer), *faults]).scenario()
    (simulated,) = simulate(scenario)
    return next(each.value for each in simulated.observation.decisions if each.process == 2), results


@pytest.mark.parametrize("operation", STORES)
def test_a_stored_value_is_replaced_once(operation):
    registers, results = attack(STORES[operation], lambda register, value: (value + "!",))
    assert (registers, len(results)) == ("a!----", 1)


@pytest.mark.parametrize("operation", STORES)
def test_a_dropped_value_is_not_stored_and_only_a_swap_responds(operation):
    registers, results = attack(STORES[operation], lambda register, value: ())
    assert (registers, results) == ("-----", [None] if operation == "compare_and_swap" else [])


@pytest.mark.parametrize("operation", STORES)
def test_a_value_of_another_type_reads_as_never_written(operation):
    assert attack(STORES[operation], lambda register, value: (7,))[0] == "-----"


def test_a_dropped_swap_returns_the_old_value():
    async def swap(process):
        await process.write(0, "cells", 0, "a")
        return await process.compare_and_swap(0, "cells", 0, "a", "b")

    assert attack(swap, lambda register, value: () if value == "b" else (value,)) == ("a----", ["a"])


@pytest.mark.parametrize("expected", ["xABCD", "xxBCD", "xAxCD", "xABCx", "xxBxD", "xAxxD"])
def test_the_dropped_part_of_a_range_keeps_its_old_values(expected):
    async def overwrite(process):
        await process.write_range(0, "cells", 0, "xxxxx")
        await process.write_range(0, "cells", 1, "abcd")
        return "".join(await process.read_region(0, "cells"))

    def writes(register, value):
        if value == "x":
            return (value,)
        return () if expected[register] == "x" else (value.upper(),)

    assert attack(overwrite, writes) == (expected, [expected])


def test_a_facade_learns_that_the_leader_is_deposed():
    _, results = attack(lambda process: process.deposed(0), lambda register, value: (value,), Crash(process=0, at=5))
    assert results == [None]


def test_a_facade_remembers_its_decision():
    async def decide(process):
        process.decide("a", slot=3, depth=4)
        return process.decision, process.slot, process.decision_depth

    assert attack(decide, lambda register, value: (value,))[1] == [("a", 3, 4)]


def test_a_built_in_behaviour_attacks_swaps_and_keeps_running():
    (simulated,) = simulate(Experiment("hybrid-ben-or", faults=[Byzantine(0, "selective-silence")]).scenario())
    observation = simulated.observation
    own = [event for event in observation.trace if isinstance(event, Issued | Sent) and event.process == 0]
    swapped = {event.memory for event in own if isinstance(event, Issued) and event.operation is COMPARE_AND_SWAP}
    assert 0 < len(swapped) < len({event.memory for event in own if isinstance(event, Issued)})
    assert any(isinstance(event, Sent) for event in own)
