"""On Ray, a round ends, a fault strikes and a loss is listed by the simulator's rules."""

import os
import signal
import time
from dataclasses import replace

import pytest

from rayrdma import (
    After,
    Crash,
    Experiment,
    Partition,
    Pause,
    Protocol,
    Record,
    Region,
    Restart,
    RunConfig,
    ScalingConfig,
    everyone,
)
from rayrdma.actors.coordinator import Coordinator
from rayrdma.laboratory.results.result import Cause
from rayrdma.model.errors import ProtocolError
from rayrdma.system.process.omega import is_process_dead, is_process_running
from tests.leftovers import wait_for

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.usefixtures("on_ray")]

NEVER_S = 600
"""A timeout that only a round which fails to notice its end would reach."""


class Word(Record, frozen=True):
    value: str


class Base(Protocol):
    name = "tested"
    messages = (Word,)
    needs_memories = elects = False
    recovers = True


def run(protocol, *faults, timeout=NEVER_S, per_actor=None):
    scaling = ScalingConfig(2, processes_per_actor=per_actor)
    return Experiment(protocol, scaling=scaling, run=RunConfig("ray", timeout=timeout), faults=faults).run()


class Hasty(Base):
    """p0 decides its own value, and p1 another once it has heard of that."""

    async def propose(self, value):
        if self.process.id == 0:
            self.process.decide(value)
            self.process.send(1, Word(value))
        await self.process.receive(Word)
        self.process.decide(value)


@pytest.mark.parametrize("at", [After("send", 1), 1.0], ids=str)
def test_a_planned_kill_destroys_no_decision_and_no_message(at):
    result = run(Hasty, Crash(process=0, at=at))
    assert (result.verdict, result.decisions) == ("violated", {"p0": "v0", "p1": "v1"})
    assert (result.losses, result.costs.uncounted, result.costs.messages) == ([], 0, 1)


def test_a_planned_kill_destroys_no_message_that_waits_for_a_stopped_receiver(monkeypatch):
    """Over Ray's calls, a message stays in its sender's actor until the receiver has confirmed the previous one."""

    class Counting(Base):
        async def propose(self, value):
            if self.process.id == 0:
                await self.process.sleep(1000)  # until p1 has been stopped
                for number in range(3):
                    self.process.send(1, Word(str(number)))
                    await self.process.sleep(50)
            words = [(await self.process.receive(Word))[1].value for _ in range(3)]
            assert words == ["0", "1", "2"]
            self.process.decide(value)

    # Messages use Ray only between nodes.
    monkeypatch.setattr("rayrdma.actors.coordinator.replace", lambda wiring, tcp: replace(wiring, tcp=True))
    faults = [Crash(process=0, at=After("send", 3)), Pause(1, 0, 5)]
    config = RunConfig("ray", "ray-channel", timeout=20)
    result = Experiment(Counting, scaling=ScalingConfig(2), run=config, faults=faults).run()
    assert (result.messages, result.verdict, result.losses) == ("ray-channel", "decided", []), result.reason


def test_a_paused_actor_is_really_stopped_and_a_crashed_one_really_killed():
    class Watching(Base):
        async def propose(self, value):
            if self.process.id == 0:
                self.process.send(1, Word(str(os.getpid())))
                await self.process.event()
            pid = int((await self.process.receive(Word))[1].value)
            while is_process_running(pid):
                await self.process.sleep(5)
            was_stopped = not is_process_dead(pid)
            while not is_process_dead(pid):
                await self.process.sleep(5)
            self.process.decide("v0" if was_stopped else "never stopped")

    result = run(Watching, Pause(0, 0.5, 1000), Crash(process=0, at=2))
    assert (result.decisions, result.never_struck, result.losses) == ({"p1": "v0"}, [], [])


class Incarnations(Base):
    """p0 decides in the slot that has the number of its incarnation. p1 has nothing to do."""

    problem = ()

    async def propose(self, value):
        self.settled = self.process.id == 1
        if self.process.id == 0:
            self.process.decide("v0", slot=self.process.restarts + 1)


def test_restarts_reach_a_process_that_has_returned_and_one_that_is_paused():
    began = time.monotonic()
    result = run(Incarnations, Restart(0, 0.3), Pause(0, 0.6, 1.2), Restart(0, 0.7), late := Restart(0, 2 * NEVER_S))
    assert (result.verdict, result.slots, result.never_struck) == ("decided", {"p0": 3}, [str(late)])
    assert time.monotonic() > began + 1.2


class Beating(Base):
    """All send heartbeats. p0 tells p1 after its naps, and p1 then decides wrongly."""

    goes_on = True
    settles, naps, nap = False, 1, 700

    async def beat(self):
        while True:
            await self.process.sleep(5)

    async def propose(self, value):
        process = self.process
        self.settled = self.settles and process.id == 1
        if not self.settled:
            process.decide("v0")
        with process.nursery() as nursery:
            nursery.start(self.beat())
            if process.id == 0 and self.naps:
                for _ in range(self.naps):
                    await process.sleep(self.nap)
                process.send(1, Word(value))
            await process.receive(Word)
            process.decide("v1")


def test_a_class_that_type_creates_runs_on_ray():
    assert run(type("Mine", (Beating,), {"naps": 0})).verdict == "decided"


def test_both_engines_wait_for_a_new_timer_beside_heartbeats():
    for start in Experiment(Beating).run, lambda: run(Beating):
        with pytest.raises(ProtocolError, match="a process decides once"):
            start()


def test_a_round_lingers_for_a_settled_process_however_often_a_timer_repeats():
    class Mine(Beating):
        settles, naps, nap = True, 500, 3

    assert run(Mine).verdict == "violated"


@pytest.mark.parametrize(("is_settled", "timeout"), [(False, NEVER_S), (True, 2)])
def test_a_result_says_when_its_round_was_stopped(is_settled, timeout):
    class Mine(Beating):
        settles, naps = is_settled, 0

    result = run(Mine, timeout=timeout)
    assert result.verdict == "decided"
    assert (result.round_log[0].stopped_at > 0.9 * timeout) == is_settled


@pytest.mark.parametrize("per_actor", [1, 2])
def test_a_file_may_be_a_log_but_not_a_channel(per_actor, tmp_path):
    path = str(tmp_path / "board")

    class Logs(Base):
        mode = "a"

        async def propose(self, value):
            open(path, self.mode if self.process.id else "a").close()
            self.process.decide("v0")

    class Reads(Logs):
        mode = "r"

    assert run(Logs, per_actor=per_actor).verdict == "decided"
    with pytest.raises(ProtocolError, match=f"changes the file {path}"):
        run(Reads, per_actor=per_actor)


def test_a_stop_from_the_start_shifts_no_later_fault():
    class Timing(Base):
        async def propose(self, value):
            if self.process.id == 0:
                await self.process.sleep(500)
            self.process.decide(f"v{self.process.restarts}" if self.process.id == 0 else "v1")

    assert run(Timing, Pause(0, 0, 1), Restart(0, 0.9)).decisions == {"p0": "v1", "p1": "v1"}


class BrokenRecovery(Base):
    """After a restart, p0 waits for ever. p1 returns without a decision."""

    async def propose(self, value):
        if self.process.id == 0:
            await self.process.receive(Word)


def test_a_round_at_rest_is_blocked_at_once_and_a_restarted_process_is_awaited():
    result = run(BrokenRecovery, Restart(0, 0.1))
    assert (result.verdict, result.never_struck) == ("blocked", [])
    assert result.reason == "p0 waits for a message Word; p1 returned without a decision"


def test_a_pause_that_outlasts_the_timeout_is_no_verdict_and_no_loss():
    result = run(BrokenRecovery, Pause(0, 0, 1000), timeout=2)
    assert (result.cause, result.losses, result.costs.uncounted) == (Cause.STILL_ACTIVE, [], 0)
    assert "p0 waits for the end of its pause" in result.reason


def test_the_last_round_waits_for_those_whom_a_partition_releases():
    assert run(Hasty, Partition((("p0",), ("p1",)), 0, 1), per_actor=2).verdict == "violated"


def test_a_fault_after_the_last_step_has_not_struck():
    class Lingering(Base):
        async def propose(self, value):
            self.process.decide("v0")
            await self.process.receive(Word)

    faults = [Crash(process=0, at=0.5), Pause(1, 0.5, 0.6)]
    simulated = Experiment(Lingering, scaling=ScalingConfig(2), faults=faults).run()
    result = run(Lingering, *faults, per_actor=2)
    assert (result.verdict, result.never_struck) == ("decided", simulated.never_struck)
    assert len(result.never_struck) == 2


def test_a_loss_stays_listed_in_later_rounds_that_decide():
    scenario = Experiment("disk-paxos", run=RunConfig("ray", rounds=3), faults=[Crash(process=2)]).scenario()
    with Coordinator.start(scenario) as coordinator:
        assert coordinator.run_round(1).losses == []
        os.kill(coordinator.pids()["m1"], signal.SIGKILL)
        wait_for(lambda: "m1" not in coordinator.pids(), "the coordinator to notice the death of m1")
        for instance in 2, 3:
            observation = coordinator.run_round(instance)
            assert (len(observation.decisions), observation.losses) == (2, ["node0 has lost m1"])


def test_the_last_round_outlasts_a_write_that_nobody_awaits():
    class Leaving(Base):
        needs_memories = True

        @classmethod
        def regions(cls, n):
            return [Region("cell", 1, everyone(n))]

        async def propose(self, value):
            for number in range(3 if self.process.id == 0 else 0):
                self.process.write(0, "cell", 0, number)
            self.process.decide("v0")

    faults = [Crash(memory=0, at=After("write", 3))]
    result = Experiment(Leaving, scaling=ScalingConfig(2, 1), run=RunConfig("ray", "ray-channel"), faults=faults).run()
    assert (result.verdict, result.never_struck, result.losses) == ("decided", [], [])
