"""Records a command's inputs, and gives them to its replays (rules S2 and S3 in ``steps``).

An input is the answer of a blocking step, or a *reading* of something in the process, such as its id.
"""

from __future__ import annotations

from rayrdma.framework.core.consensus.entries import StepInput, StepInputs
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.coroutines.event_loop.tasks import Discarded

MAX_INPUT_BYTES = 32 << 20
"""The weight of a command's inputs beyond which it drops them, and is replicated by state."""
INPUT_OVERHEAD_BYTES = 256
"""The weight of an input besides its answer."""


class InputMissing(Discarded):
    """Ends a replay that calls a step for which there is no input. As an Exception, it would make a retry loop spin."""


class InputCursor:
    """How far one execution of a command has come in its inputs.

    Attributes:
        difference: the first way in which a replay has departed from the inputs, as a verb phrase; empty if it has not.
        weight: that of the answers which the first execution has got, in bytes.
        other_variable: an environment variable of which a replay has read another value; empty if there is none.
        has_steps: whether the first execution has called a step, and has not only taken readings.
    """

    def __init__(self) -> None:
        self.has_steps = False
        self.difference = self.other_variable = ""
        self.weight = 0
        self._taken: dict[str, int] = {}

    @property
    def has_dropped(self) -> bool:
        """Whether the inputs are incomplete, so that the command must never be replayed."""
        return self.weight > MAX_INPUT_BYTES

    def record(self, moment: Moment, entry: StepInput) -> None:
        """Add the answer of a step that has just run."""
        self.has_steps = True
        self._add(moment, call_key(moment), entry)

    def record_reading(self, moment: Moment, name: str, value: bytes) -> None:
        """Add a reading. Those of each name have a sequence of their own."""
        self._add(moment, f"{call_key(moment)} {name}", StepInput("", 0, value))

    def _add(self, moment: Moment, key: str, entry: StepInput) -> None:
        self.weight += INPUT_OVERHEAD_BYTES + len(entry.answer)
        if not self.has_dropped:
            moment.inputs.setdefault(key, []).append(entry)

    def take_reading(self, moment: Moment, name: str) -> bytes:
        """Return the next reading for a replay, or empty bytes. Replicas with other caches take other numbers."""
        key = f"{call_key(moment)} {name}"
        entries, position = moment.inputs.get(key, []), self._taken.get(key, 0)
        self._taken[key] = position + 1
        return entries[position].answer if position < len(entries) else b""

    def take(self, moment: Moment, step: str, checksum: int) -> bytes:
        """Return the next answer for a replay. Raise `InputMissing` if there is none for this step."""
        key = call_key(moment)
        entries = moment.inputs.get(key, [])
        position = self._taken.get(key, 0)
        if position == len(entries) or entries[position].step != step:
            self.difference = self.difference or f"calls the step {step} where it did not originally"
            raise InputMissing(step)
        self._taken[key] = position + 1
        # The replay continues, so that a user who accepts the difference keeps what the step has really returned.
        if entries[position].checksum != checksum:
            self.difference = self.difference or f"passes the step {step} other arguments than it did originally"
        return entries[position].answer

    def left_over(self, inputs: StepInputs) -> str:
        """Return the first of these inputs that a replay has not taken, as a difference; empty if there is none."""
        for key, entries in inputs.items():
            position = self._taken.get(key, 0)
            if position < len(entries) and entries[position].step:  # a reading names no step
                return f"omits the step {entries[position].step}, which it called originally"
        return ""


def call_key(moment: Moment) -> str:
    """Return the key of a call in `StepInputs`. It is text, because the seed of a message exceeds 64 bits."""
    return f"{moment.seed:x}"


def inputs_of_call(moment: Moment) -> StepInputs:
    """Return the inputs of one call, without those of the other messages of its command."""
    key = call_key(moment)
    return {each: entries for each, entries in moment.inputs.items() if each.partition(" ")[0] == key}


def weight_of(inputs: StepInputs) -> int:
    """Return what some inputs add to a history, in bytes."""
    return sum(INPUT_OVERHEAD_BYTES + len(each.answer) for entries in inputs.values() for each in entries)
