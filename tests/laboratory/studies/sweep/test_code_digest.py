"""A protocol's digest changes with what it does, and with nothing else."""

import subprocess
import sys

import pytest

from rayrdma import Experiment
from rayrdma.laboratory.studies.sweep.code_digest import digest_protocol
from rayrdma.protocols import NAMED
from tests.cli.command import environment

HELPER = "def quorum(n):\n    return n // 2 + 1\n"
LATE = "def pick():\n    return 11\n"
SCRIPT = """
import dataclasses, enum, functools
import helper
from rayrdma import Experiment, Protocol, Record
from rayrdma.laboratory.studies.sweep.code_digest import digest_protocol

LIMITS = {"a", "b", "c"}
SEEDS = 20

class Kind(enum.Enum):
    ONE = 1

@dataclasses.dataclass
class State:
    count: int = 0

class Ask(Record, frozen=True):
    kind: Kind
    round: int = 7

@functools.cache
def pause():
    return 3

class Mine(Protocol):
    name = "mine"
    messages = (Ask,)
    needs_memories = False

    async def propose(self, value):
        await self.process.sleep(pause() + helper.quorum(len(LIMITS)) + State(count=1).count)
        from late import pick
        await self.process.sleep(pick())
        self.process.send(0, Ask(Kind.ONE))
        self.process.decide("v0")

before = digest_protocol(Mine)
Experiment(Mine).run()
import msgspec; msgspec.msgpack.Decoder(Ask)
assert digest_protocol(Mine) == before
print(before)
"""


def digest(folder, old="", new="", hash_seed="0"):
    folder.mkdir()
    (folder / "helper.py").write_text(HELPER.replace(old, new))
    (folder / "late.py").write_text(LATE.replace(old, new))
    (folder / "script.py").write_text(SCRIPT.replace(old, new))
    command = [sys.executable, folder / "script.py"]
    return subprocess.check_output(command, env=environment(PYTHONHASHSEED=hash_seed))


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    return digest(tmp_path_factory.mktemp("original") / "code")


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("// 2", "// 3"),
        ("11", "12"),
        ("return 3", "return 4"),
        ('"c"', '"d"'),
        ("= 7", "= 8"),
        ("ONE = 1", "ONE = 2"),
        ("= 0", "= 1"),
    ],
)
def test_an_edit_is_noticed(original, tmp_path, old, new):
    assert digest(tmp_path / "code", old, new) != original


@pytest.mark.sampled
@pytest.mark.parametrize(("old", "new"), [("SEEDS = 20", "\n# more\nSEEDS = 40"), ("\n", "\r\n"), ("", "")])
def test_comments_other_code_and_the_directory_do_not_count(original, tmp_path, old, new):
    assert digest(tmp_path / "code", old, new, hash_seed="5") == original


def test_each_built_in_protocol_has_its_own_digest_which_a_run_does_not_change():
    before = {name: digest_protocol(protocol) for name, protocol in NAMED.items()}
    for protocol in NAMED.values():
        Experiment(protocol).run()
    assert {name: digest_protocol(protocol) for name, protocol in NAMED.items()} == before
    assert len({*before.values()}) == len(NAMED)
