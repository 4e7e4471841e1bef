"""Generates a small protocol as a user's file, with a scenario and the outcome that is right under every schedule.

A protocol passes a value through one to three *stages*, and then decides it. A *twist* adds one slip or one unusual
but legal feature. The right outcome comes from the construction, so a bug that all engines share is found too.
"""

import random
from dataclasses import dataclass, field
from textwrap import indent

from rayrdma import After, Byzantine, Crash, Down, Links, Pause, Restart

# The declared type, the expression that packs `value`, and the one that unpacks `got`. Most change what they get, and
# some depend on the conversion to the declared type.
PAYLOADS = [
    ("str", "value", "got"),
    ("list[str]", "[value]", "got.pop()"),
    ("dict[str, list[str]]", '{"key": [value]}', 'got["key"].pop()'),
    ("tuple[int, str]", "(numpy.int64(1), value)", "got[got[0].bit_length()]"),
    ("tuple[str, ...]", "[value]", "{got: 0}.popitem()[0][0]"),
    ("Value", "(value, 2**63)", "got.pop(0)"),
    ("Inner", "Inner(value)", "got.value"),
]
LONG_PAYLOADS = [("tuple[bytes, str]", f"(bytes({size}), value)", "got[1]") for size in (70_000, 600_000)]

SEND, RECEIVE = (
    "packed = {pack}\n{send}\nscramble(packed)",
    "got = (await process.receive(Stage{k}, sender={source}))[1].load",
)
MESSAGE_STAGES = {
    "broadcast": f"""\
if me == {{leader}}:
{indent(SEND.replace("{send}", "process.broadcast(Stage{k}(packed))"), "    ")}
{RECEIVE.replace("{source}", "{leader}")}
value = {{unpack}}""",
    "ring": f"""\
if me != {{leader}}:
    {RECEIVE.replace("{source}", "(me - 1) % n")}
    value = {{unpack}}
{SEND.replace("{send}", "process.send((me + 1) % n, Stage{k}(packed))")}""",
    "gather": f"""\
{SEND.replace("{send}", "process.broadcast(Stage{k}(packed))")}
values = []
for source in range(n):
    {RECEIVE.replace("{source}", "source")}
    values.append({{unpack}})
value = max(values)""",
}
MEMORY_STAGES = {
    "register": """\
if me == {leader}:
    packed = {pack}
    written = process.write_each("stage{k}", 0, packed, majority(len(process.memories)))
    scramble(packed)
    await written
watch, found = process.watch(), []
while not found:
    reads = [process.read(memory, "stage{k}", 0) for memory in process.memories]
    found = [each for each in await process.first(majority(len(reads)), reads) if each is not None]
    if not found:
        await watch.changed()
got = found[0]
value = {unpack}""",
    "swap": """\
packed = {pack}
swapped = process.compare_and_swap(0, "stage{k}", 0, None, packed)
scramble(packed)
got = await swapped
value = value if got is None else {unpack}""",
}

# A statement that breaks a rule of the model, and a part of its error.
ERRORS = [
    ("process.send(0, Number('one'))", "Expected `int`, got `str`"),
    ("process.send(me, Number(None))", "Expected `int`, got"),
    ("process.broadcast(Number(2**127 - 1))", "more than 64 bits"),
    ("process.send(0, Number(1, nested(1000)))", "nested more than"),
    ("process.send(0, Number(1, bytes(20 << 20)))", "the limit is 16 MiB"),
    ("process.send(0, Number(1, Inner('a')))", "would arrive as list"),
    ("process.send(0, Inner('a'))", "does not declare"),
    ("process.send(1.0, Number(1))", "passes 1.0 as a process"),
    ("process.send(-1, Number(1))", "addresses process -1"),
    ("await process.read(-1, 'spare', 0)", "addresses memory -1"),
    ("await process.write(0, 'spare', 0, 'text')", "Expected `int`, got `str`"),
    ("await process.write_each('spare', 0, [1], 1)", "Expected `int`, got `array`"),
    ("process.write_all([0, -1], 'spare', 0, 1)", "addresses memory -1"),
    ("await process.compare_and_swap(0, 'spare', 0, None, 1.5)", "Expected `int`, got `float`"),
    ("process.decide(nested(1000))", "decision cannot be recorded"),
    ("process.note('what', object())", "note cannot be recorded"),
    ("{}['missing']", "KeyError"),
]
SHARING = [
    ("self.heard[me] = value", "changes the class attribute Generated.heard"),
    ("SEEN.append(value)", "changes the global SEEN"),
    ("os.shared = value", "changes the attribute os.shared"),
]
TWISTS = (
    "none", "error", "sharing", "dissent", "hasty", "returns", "hangs", "settles", "endless", "own slots", "slots",
    "dicts", "heartbeats", "lingers", "late", "restart", "broken recovery", "too many faults", "unused fault",
    "accident", "error", "unsettles", "settles and beats", "down", "joins late", "misses a message", "loses all",
    "resends", "duration",
)  # fmt: skip
LATE_DELAYS = 1000
"""How much later than the others a late process decides. On Ray a delay of `sleep` is a millisecond."""
DURATION = 1000
TIMED_TWISTS = "misses a message", "loses all", "duration"
"""Their verdicts depend on when a fault strikes or on what is lost, which a search chooses for itself."""

SOURCE = """\
import os

{imports}from rayrdma import Failures, Protocol, Record, Region, Value, everyone, k_set_agreement, majority

SEEN = []


class Inner(Record):
    value: str


class Number(Record):
    number: int
    more: Value = None
{records}

def scramble(packed):
    if isinstance(packed, list | dict):
        packed.clear()


def nested(levels):
    value = 0
    for _ in range(levels):
        value = [value]
    return value


class Generated(Protocol):
    name = "generated"
    messages = ({messages})
    elects = False
    heard = {{}}
{attributes}
    @classmethod
    def regions(cls, n):
        return [{regions}]

    @classmethod
    def tolerates(cls, n, m):
        return Failures()

    async def propose(self, value):
        process = self.process
        me, n = process.id, process.n - self.clients
        if me >= n:
            return
{body}
"""


@dataclass
class Case:
    """A protocol, a scenario, and what is right for it.

    Attributes:
        faults: a function of the length of a delay, in the engine's unit of time.
        verdict: that of a run, or "error" if it must raise an error that contains ``error``.
        kinds, search: the kinds of faults for a search, and its verdict.
        is_determined: whether the decided value is the same under every schedule.
        not_first: a process that decides long after the others.
    """

    seed: int
    twist: str
    processes: int
    memories: int
    per_actor: int
    source: str = ""
    faults: list = field(default_factory=list)
    verdict: str = "decided"
    error: str = ""
    kinds: list = field(default_factory=list)
    search: str = "done"
    is_determined: bool = True
    not_first: int | None = None
    links: Links | None = None
    duration: int | None = None

    @property
    def exit_code(self):
        return 2 if self.twist == "unused fault" else {"decided": 0, "done": 0, "violated": 1}.get(self.verdict, 2)


def generate(seed):
    """Return the case of a seed. Consecutive seeds cover all twists."""
    rng = random.Random(seed)
    twist, n = TWISTS[seed % len(TWISTS)], rng.randint(3, 4)
    case = Case(seed, twist, n, rng.choice((1, 3, 3)), rng.choice((1, 2, n)))
    culprit, bystander, leader = rng.sample(range(n), 3)
    if twist in ("late", "accident", "joins late", "resends"):
        culprit = leader
    names = [*MESSAGE_STAGES, *MEMORY_STAGES]
    if twist in ("restart", "broken recovery", "down", "resends"):  # each of these loses messages
        names = [*MEMORY_STAGES]
    elif twist == "hasty":  # the culprit takes no part
        names = ["broadcast", *MEMORY_STAGES]
    elif twist in ("late", "accident", "joins late", "misses a message", "loses all"):  # all must hear the leader
        names = ["broadcast"]
    stages = [rng.choice(names) for _ in range(rng.randint(1, 3))]
    case.is_determined = "swap" not in stages

    attributes = {"clients": rng.choice((0, 0, 0, 1, 2))}
    start, end = _twist(case, rng, culprit, attributes)
    _add_faults(case, rng, stages, bystander, leader)
    case.source = _write(case, rng, stages, leader, attributes, start, end)
    _add_links(case, rng)
    return case


def _twist(case, rng, culprit, attributes):
    """Record the outcome of a case's twist, and return the code before and after the stages."""

    def by_culprit(code, otherwise=""):
        return f"if me == {culprit}:\n{indent(code, '    ')}\n{otherwise}"

    start, end = "", "process.decide(value)"
    match case.twist:
        case "error" | "sharing":
            statement, case.error = rng.choice(ERRORS if case.twist == "error" else SHARING)
            start, case.verdict, case.search = by_culprit(statement), "error", "error"
        case "dissent":
            end, case.verdict, case.search = by_culprit('value = "other"', end), "violated", "violated"
        case "hasty":
            start = by_culprit('process.decide("other")\nprocess.broadcast(Number(1))\nreturn')
            case.faults.append(lambda delay: Crash(process=culprit, at=After("send", 1)))
            case.verdict = case.search = "violated"
        case "returns" | "hangs":
            end = by_culprit("return" if case.twist == "returns" else "await process.receive(Number)", end)
            case.verdict, case.search = "blocked", "violated"
        case "settles":
            end = by_culprit("self.settled = True\nawait process.event()", end)
        case "unsettles":
            attributes["goes_on"] = True
            count, nap = rng.choice(((1, 200), (3, 200), (150, 1)))
            naps = f"for _ in range({count}):\n    await process.sleep({nap})"
            end = by_culprit(f'self.settled = True\n{naps}\nvalue = "other"', end) + "\nawait process.event()"
            case.verdict = case.search = "violated"
        case "settles and beats":
            attributes["goes_on"] = True
            end = by_culprit("self.settled = True\nwhile True:\n    await process.sleep(5)", end)
        case "endless":
            end = by_culprit("while True:\n    await process.sleep(5)", end)
            case.verdict = case.search = "unknown"
        case "own slots":
            attributes["problem"] = "Protocol.problem[:1]"
            end, case.verdict, case.search = "process.decide(me, slot=me + 1)", "unknown", "unknown"
        case "slots":
            end = "for slot in (1, 2):\n    process.decide(value, slot=slot)\n    await process.sleep(1)"
        case "dicts":
            attributes["problem"] = rng.choice(("k_set_agreement(1)[:1]", "Protocol.problem[:1]"))
            end = 'process.decide({f"p{(me + k) % n}": value for k in range(n)})'
        case "heartbeats":
            attributes["goes_on"] = True
            end += "\nwhile True:\n    process.send((me + 1) % n, Number(1))\n    await process.sleep(5)"
        case "lingers":
            attributes["goes_on"] = rng.random() < 0.5
            end += "\nawait process.receive(Number)"
        case "late":
            # It claims the fewest delays, so only a clock shows that it is not the first.
            late = f"await process.sleep({LATE_DELAYS})\nreturn process.decide(value, depth=0)"
            end, case.not_first = by_culprit(late, end), culprit
        case "restart" | "broken recovery" | "down":
            attributes["recovers"] = True
            again = "await process.event()" if case.twist == "broken recovery" else "pass"
            start = by_culprit(
                f'if process.stable:\n    {again}\nelse:\n    process.stable["began"] = True\n'
                f"    await process.sleep({5 * LATE_DELAYS})"
            )
            if case.twist == "down":
                case.faults.append(lambda delay: Down(culprit, 100 * delay, 300 * delay))
            else:
                case.faults.append(lambda delay: Restart(culprit, 100 * delay))
                if rng.random() < 0.5:
                    case.faults.append(lambda delay: Pause(culprit, 50 * delay, 300 * delay))
            case.kinds = ["restart"]
            if case.twist == "broken recovery":
                case.verdict, case.search = "blocked", "violated"
        case "joins late" | "misses a message":
            # Joining is no restart, so the process would hang if the engine took it for one.
            start = "if process.restarts:\n    await process.event()"
            case.faults.append(lambda delay: Down(culprit, 0, 2 * LATE_DELAYS * delay))
            case.verdict = "decided" if case.twist == "joins late" else "blocked"
        case "loses all":
            case.verdict = "blocked"
        case "resends":
            shout = "for _ in range(30):\n    process.broadcast(Number(1))"
            start = by_culprit(shout, "await process.receive(Number)")
        case "duration":
            end += "\nwhile True:\n    await process.sleep(200)"
            case.duration, case.verdict, case.search = DURATION, "done", "unknown"
        case "unused fault":
            case.faults.append(lambda delay: Crash(process=culprit, at=After("write", 99)))
        case "accident":  # only Ray has actors to lose
            start = by_culprit(
                'if type(process).__module__.startswith("rayrdma.actors."):\n    os.kill(os.getpid(), 9)'
            )
            case.per_actor = 1
    return start, end


def _add_faults(case, rng, stages, bystander, leader):
    """Add faults that change no verdict or, for the twist of that name, too many."""
    needs_all = "ring" in stages or "gather" in stages
    if case.twist == "too many faults":
        case.verdict = "blocked"
        if "swap" in stages or "register" in stages:
            dead = [0] if "swap" in stages else rng.sample(range(case.memories), case.memories // 2 + 1)
            case.faults += [lambda delay, memory=memory: Crash(memory=memory) for memory in dead]
        else:
            case.faults.append(lambda delay: Crash(process=leader))
        return
    if case.twist == "accident":
        return
    if not needs_all and rng.random() < 0.4:
        silent = rng.random() < 0.3
        case.faults.append(lambda delay: Byzantine(bystander, "silent") if silent else Crash(process=bystander))
    elif case.verdict != "error" and not case.kinds and case.twist != "late" and rng.random() < 0.2:
        case.faults.append(lambda delay: Pause(bystander, 0, 100 * delay))
    if case.memories == 3 and rng.random() < 0.3:
        memory = rng.randint(1, 2)
        case.faults.append(lambda delay: Crash(memory=memory))


def _add_links(case, rng):
    """Give some cases links. Those that lose nothing change no verdict."""
    loss = {"loses all": 1 - 1e-9, "resends": 0.3}.get(case.twist, 0)
    if loss or rng.random() < 0.4:
        matrix = [[rng.uniform(0.1, 9) for _ in range(3)] for _ in range(3)]
        case.links = Links(
            latency=rng.choice((0.25, 3, matrix)),
            jitter=rng.choice((0, 2)),
            loss=loss,
            bandwidth=rng.choice((None, "1Gbps")),
            cpu=rng.choice((0, 0.2)),
            ordered=rng.random() < 0.5,
        )


def _write(case, rng, stages, leader, attributes, start, end):
    records, messages, regions, body = [], ["Number"], ["Region('spare', 1, everyone(n), of=int)"], [start]
    for k, stage in enumerate(stages):
        kind, pack, unpack = rng.choice(PAYLOADS + LONG_PAYLOADS * (stage in MESSAGE_STAGES))
        body.append((MESSAGE_STAGES | MEMORY_STAGES)[stage].format(k=k, leader=leader, pack=pack, unpack=unpack))
        body.append(f'process.note("stage", {k})')
        if stage in MESSAGE_STAGES:
            records.append(f"\n\nclass Stage{k}(Record):\n    load: {kind}\n")
            messages.append(f"Stage{k}")
        else:
            regions.append(f"Region('stage{k}', 1, everyone(n), of={kind})")
    text = "\n".join(filter(None, (*body, end)))
    return SOURCE.format(
        imports="import numpy\n" * ("numpy" in text),
        records="".join(records),
        messages=", ".join(messages) + ",",
        attributes="".join(f"    {name} = {value}\n" for name, value in attributes.items()),
        regions=", ".join(regions),
        body=indent(text, " " * 8),
    )
