"""Who has finished and when a round ends, in a single run and in a search."""

import pytest
from rich.console import Console

import rayrdma
from rayrdma import Crash, Experiment, Pause, Protocol, Record, Restart, RunConfig, Violation, explore
from rayrdma.events import Noted
from rayrdma.laboratory.results.terminal import show_result
from rayrdma.model.errors import ProtocolError
from rayrdma.model.protocol import tolerated_failures


class Word(Record):
    number: int = 0


class Plain(Protocol):
    name = "plain"
    messages = (Word,)
    needs_memories = elects = False


class BrokenRecovery(Plain):
    recovers = True
    gives_up = False

    async def propose(self, value):
        if self.process.stable.get("began"):
            self.settled = self.gives_up
            await self.process.receive(Word)
        self.process.stable["began"] = True
        await self.process.sleep(20)
        self.process.decide("v0")


class GivesUp(BrokenRecovery):
    gives_up = True


def test_a_process_that_hangs_after_its_restart_is_blocked():
    result = Experiment(BrokenRecovery, faults=[Restart(0, 5)]).run()
    assert (result.verdict, result.reason) == ("blocked", "p0 waits for a message Word")
    found = explore(BrokenRecovery, 300, faults=["restart"])
    assert found.verdict == "violated"
    assert "never decides" in found.wrong[0]


def test_a_restart_does_not_undo_a_decision():
    assert Experiment(BrokenRecovery, faults=[Restart(0, 25)]).run().verdict == "decided"


def test_a_settled_process_need_not_decide():
    assert Experiment(GivesUp, faults=[Restart(0, 5)]).run().verdict == "decided"
    assert explore(GivesUp, 300, faults=["restart"]).verdict == "done"


class Returns(Plain):
    async def propose(self, value):
        if self.process.id:
            self.process.decide("v0")


def test_a_process_that_returns_without_a_decision_is_reported_as_that():
    result = Experiment(Returns).run()
    assert (result.verdict, result.reason) == ("blocked", "p0 returned without a decision")
    assert explore(Returns, 20, faults=[]).wrong == ["termination: p0 returned without a decision"]


class NobodyDecides(Plain):
    async def propose(self, value):
        self.settled = True


def test_a_search_in_which_nobody_ever_decides_has_no_verdict():
    assert Experiment(NobodyDecides).run().verdict == "blocked"
    assert explore(NobodyDecides, 20).verdict == "unknown"


class Heartbeats(Plain):
    goes_on = True

    async def propose(self, value):
        process = self.process
        await process.sleep(5)
        process.decide("v0")
        while True:
            process.send((process.id + 1) % process.n, Word())
            await process.receive(Word)
            await process.sleep(10)


def test_a_round_that_goes_on_ends_once_its_timers_repeat_and_replays(tmp_path):
    result = Experiment(Heartbeats, run=RunConfig(rounds=2, storage=tmp_path)).run()
    assert (result.verdict, result.costs.messages) == ("decided", 6)
    again = rayrdma.replay(f"{result.folder}/replay.json")
    assert (again.verdict, again.costs, again.round_log) == ("decided", result.costs, result.round_log)


def test_a_result_says_when_its_round_was_stopped(capsys):
    result = Experiment(Heartbeats).run()
    assert result.round_log[0].stopped_at == 17
    show_result(Console(), result)
    assert "after 17 delays; any later steps were not run" in capsys.readouterr().out
    result = Experiment(type("Mine", (Announces,), {"goes_on": True})).run()
    assert result.round_log[0].stopped_at is None
    show_result(Console(), result)
    assert "stopped" not in capsys.readouterr().out


class ChangesItsMind(Plain):
    goes_on = True

    async def propose(self, value):
        if self.process.id:
            self.settled = True
            await self.process.receive(Word)
        else:
            self.process.broadcast(Word())
        self.process.decide(value)


def test_what_is_in_flight_when_all_have_finished_still_arrives():
    assert Experiment(ChangesItsMind).run().verdict == "violated"


class DecidesLater(Plain):
    """p0 decides and sends heartbeats. p1 settles, and decides wrongly after the naps of the ``sleeper``."""

    goes_on = True
    sleeper, naps, nap = 1, 1, 50

    async def pause(self, duration):
        await self.process.sleep(duration)

    async def beat(self):
        while True:
            await self.pause(1)

    async def propose(self, value):
        process = self.process
        self.settled = process.id == 1
        if not self.settled:
            process.decide("v0")
        with process.nursery() as nursery:
            nursery.start(self.beat())
            if process.id == self.sleeper:
                for _ in range(self.naps):
                    await self.pause(self.nap)
                process.send(1, Word())
            await process.receive(Word)
            process.decide("other")


@pytest.mark.parametrize("attributes", [{}, {"naps": 20}, {"naps": 500, "nap": 1}, {"nap": 1000}, {"sleeper": 0}])
def test_a_settled_process_that_decides_after_a_timer_is_caught(attributes):
    protocol = type("Mine", (DecidesLater,), attributes)
    assert (Experiment(protocol).run().verdict, explore(protocol, 3).verdict) == ("violated", "violated")


class DecidesAfterMessages(Plain):
    goes_on = True

    async def propose(self, value):
        process = self.process
        self.settled = process.id == 1
        for _ in range(500 * self.settled):
            process.send(1, Word())
            await process.receive(Word)
        process.decide(value if self.settled else "v0")


def test_a_settled_process_that_decides_after_many_messages_is_caught():
    assert Experiment(DecidesAfterMessages).run().verdict == "violated"


def test_a_round_lingers_until_the_users_limit_and_has_no_verdict_before_a_new_timer():
    correct = type("Mine", (DecidesLater,), {"sleeper": None})
    for limit in 900, 9000:
        result = Experiment(correct, run=RunConfig(max_events=limit)).run()
        assert (result.verdict, result.round_log[0].stopped_at) == ("decided", pytest.approx(limit / 3, abs=2))
    assert explore(correct, 5).verdict == "done"
    assert Experiment(DecidesLater, run=RunConfig(max_events=50)).run().verdict == "unknown"


class SettledLog(DecidesLater):
    async def propose(self, value):
        self.process.decide("v0", slot=1)
        self.settled = True
        await self.beat()


def test_a_log_that_has_settled_after_its_last_slot_does_not_run_until_the_limit():
    result = Experiment(SettledLog, run=RunConfig(max_events=9000)).run()
    assert (result.verdict, result.round_log[0].stopped_at < 10) == ("decided", True)


class DecidesTwice(DecidesLater):
    async def propose(self, value):
        self.process.decide("v0")
        with self.process.nursery() as nursery:
            nursery.start(self.beat())
            await self.pause(self.nap)
            self.process.decide("v1")


def test_a_second_decision_after_a_timer_is_caught():
    with pytest.raises(ProtocolError, match="a process decides once"):
        Experiment(type("Mine", (DecidesTwice,), {"nap": 1000})).run()
    assert explore(type("Mine", (DecidesTwice,), {"nap": 1000}), 3).verdict == "violated"


class Incarnations(Plain):
    recovers = True
    problem = ()

    async def propose(self, value):
        stable = self.process.stable
        stable["starts"] = stable.get("starts", 0) + 1
        await self.process.sleep(200)
        self.process.decide(stable["starts"])


def test_a_restart_during_a_pause_takes_effect_at_its_end(tmp_path):
    result = Experiment(Incarnations, run=RunConfig(storage=tmp_path), faults=[Pause(0, 50, 60), Restart(0, 55)]).run()
    assert (result.decisions, result.never_struck) == ({"p0": 2, "p1": 1, "p2": 1}, [])
    assert rayrdma.replay(f"{result.folder}/replay.json").decisions == result.decisions


class Announces(Plain):
    async def propose(self, value):
        if self.process.id == 0:
            self.process.broadcast(Word())
        await self.process.receive(Word)
        self.process.decide("v0")


def test_a_pause_at_the_start_precedes_the_first_step():
    assert Experiment(Announces, faults=[Pause(0, 0, 10)]).run().exit_code == 0
    assert Experiment(Announces, faults=[Pause(0, 0, 10), Crash(process=0, at=5)]).run().verdict == "blocked"


class Slots(Plain):
    problem = ()
    last = 3

    async def propose(self, value):
        for slot in range(1, 4):
            self.process.decide(slot, slot=slot)
            if slot == self.last - 1 == self.process.id:
                await self.process.receive(Word)


def test_a_process_that_waits_for_ever_between_two_slots_is_blocked():
    result = Experiment(Slots).run()
    assert (result.verdict, result.reason) == ("blocked", "p2 waits for a message Word")


def unique(observation):
    given = [event.value for event in observation.trace if isinstance(event, Noted)]
    return None if len(given) == len(set(given)) else Violation("unique", f"tickets {given}")


class Tickets(Plain):
    """A server that saves its counter too late, so a restart repeats a ticket."""

    decides = False
    recovers = True
    clients = 1
    problem = (unique,)

    async def propose(self, value):
        process = self.process
        if process.id == 0:
            for number in range(process.stable.get("next", 0), 10):
                process.note("gives", number)
                process.send(process.n - 1, Word(number))
                await process.sleep(10)
                process.stable["next"] = number + 1
        elif process.id == process.n - 1:
            await process.receive(Word)


def test_a_protocol_with_clients_can_be_explored():
    assert Experiment(Tickets).run().verdict == "done"
    assert explore(Tickets, 50, faults=["pause"]).exit_code == 0
    assert explore(Tickets, 2000, faults=["restart"]).verdict == "violated"


def test_a_crash_after_a_process_has_done_its_work_has_not_struck():
    assert Experiment(Tickets, faults=[Crash(process=1, at=500)]).run().never_struck


class Proposers(Plain):
    clients = 2
    invents = False

    async def propose(self, value):
        if self.process.id < self.process.n - self.clients:
            self.process.decide("nobody's" if self.invents else "v1")


@pytest.mark.parametrize(("invents", "verdict"), [(False, "decided"), (True, "violated")])
def test_clients_need_not_decide_and_do_not_turn_validity_off(invents, verdict):
    assert Experiment(type("Mine", (Proposers,), {"invents": invents})).run().verdict == verdict


def test_clients_may_have_equal_inputs():
    assert Experiment(Proposers, ["v1", "v1"]).run().verdict == "decided"


def test_clients_add_no_tolerance():
    assert tolerated_failures(type("Service", (Tickets,), {"clients": 8}), 11, 0).processes == 1
