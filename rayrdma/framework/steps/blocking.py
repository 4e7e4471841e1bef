"""A method's side of a blocking step: the first execution has it run, and a replay takes its input (rule S2)."""

from __future__ import annotations

from functools import partial
from typing import Any

from rayrdma.framework.core.consensus.entries import StepInput
from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.serde.calls import unpack
from rayrdma.framework.core.serde.inputs import pack_settled
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.step_inputs import InputCursor
from rayrdma.framework.determinism.clock import advance_clock
from rayrdma.framework.outside.blocking import waits_of
from rayrdma.framework.outside.calls import checksum_of
from rayrdma.framework.outside.context import IN_METHODS_THREAD, outside_method, running_machine
from rayrdma.model.errors import UsageError


def stepping_machine(name: str) -> ActorMachine:
    """Return the state machine of the method that calls a step. Raise UsageError if it must not."""
    if IN_METHODS_THREAD.get():
        raise UsageError(f"a method's thread cannot call the step {name}; await {name}.remote(...) in the method")
    machine = running_machine(f"the step {name}")
    if machine.actor_id:
        raise UsageError(f"a pooled actor cannot call the step {name}; create the actor without pool=")
    return machine


def call_blocking(step: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Return the result of a ``def`` step to the running method, or raise its error."""
    name = step.__name__
    machine = stepping_machine(name)
    arguments = pack_settled(args, kwargs, f"the step {name}")
    get_answer = _answer_for_read if machine.moment is READ_MOMENT else _logged_answer
    return unpack(get_answer(machine, step, arguments, checksum_of((args, kwargs), arguments)), type(machine.value))


def _answer_for_read(machine: ActorMachine, step: Any, arguments: bytes, checksum: int) -> bytes:
    answers = machine.execution.read_answers
    if answers is None:
        return _run(machine, step, arguments)
    waits = waits_of(machine)
    waits.steps += 1
    key = waits.steps, step.__name__, checksum
    if key not in answers:
        answers[key] = _run(machine, step, arguments)
    return answers[key]


def _logged_answer(machine: ActorMachine, step: Any, arguments: bytes, checksum: int) -> bytes:
    execution = machine.execution
    name = step.__name__
    if not (execution.is_first or execution.is_replay):
        raise UsageError(f"the step {name} cannot run in an upgrade or a restore; call it from a method afterwards")
    cursor = execution.cursor = execution.cursor or InputCursor()
    if execution.is_replay:
        answer = cursor.take(machine.moment, name, checksum)
    else:
        assert not execution.blocks_effects, "S3: a coroutine that is restored or discarded runs no step"
        answer = _run(machine, step, arguments)
        cursor.record(machine.moment, StepInput(name, checksum, answer))
    machine.on_outside_call()
    advance_clock(machine)
    return answer


def _run(machine: ActorMachine, step: Any, arguments: bytes) -> bytes:
    launcher = machine.execution.launcher
    assert launcher is not None
    run = partial(outside_method, launcher.run_step, step, arguments)
    return run() if (watch := machine.execution.watch) is None else watch.excuse(run)
