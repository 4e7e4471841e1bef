"""A broken card, or a Ray without its experimental channels, never becomes the verdict on a protocol."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.timeout(900)]

ROOT = Path(__file__).parents[2]
RUN = "run", "protected-memory-paxos", "--processes", "2", "--engine", "ray", "--json"
ULIMIT_64 = ["prlimit", "--memlock=65536", *["setpriv", "--bounding-set", "-ipc_lock"] * (os.getuid() == 0)]
REMEDY = "check the devices with rayrdma doctor, or use --transport tcp"

ENOUGH_LOCKED_MEMORY = """
from rayrdma.transports.verbs import here
here.MIN_LOCKABLE_BYTES = 0
"""
WITHOUT_CHANNELS = """
import sys

class Hide:
    def find_spec(self, name, *_):
        if name.startswith("ray.experimental.channel"):
            frame = sys._getframe(1)
            while frame.f_code.co_filename.startswith("<frozen"):
                frame = frame.f_back
            if frame.f_globals["__name__"].startswith("rayrdma"):  # Ray's own imports stay
                raise ModuleNotFoundError(f"No module named {name!r}", name=name)

sys.meta_path.insert(0, Hide())
"""


@pytest.fixture
def rayrdma(private, tmp_path):
    """Run a command on a Ray of its own, whose workers also find the modules in ``tmp_path``."""

    def run(*arguments, card=None, by=()):
        variables = {"PYTHONPATH": f"{tmp_path}:{ROOT}", "CARD": card or ""}
        if card is not None:
            program = "import tests.actors.bad_cards" + ("" if by else ENOUGH_LOCKED_MEMORY)
            (tmp_path / "pyverbs.py").write_text(program)
        command = [*by, sys.executable, "-m", "rayrdma", *arguments]
        return subprocess.run(command, env=os.environ | variables, cwd=tmp_path, capture_output=True, text=True)

    return run


@pytest.mark.parametrize(
    ("card", "by", "cause", "remedy"),
    [
        ("down", (), "stub0 is down", "ip link set"),
        ("another subnet", (), "no response within 10 s", "RAYRDMA_DEVICE"),
        ("cannot lock", (), "creating a completion queue failed", "ulimit -l unlimited"),
        ("intact", ULIMIT_64, "only 64 KiB may be locked", "ulimit -l unlimited"),
    ],
    ids=["down", "another subnet", "cannot lock", "ulimit -l 64"],
)
def test_an_unusable_card_causes_a_fallback_or_one_line(rayrdma, card, by, cause, remedy):
    done = rayrdma(*RUN, card=card, by=by)
    result = json.loads(done.stdout)
    assert (done.returncode, result["verdict"], result["transports"]) == (0, "decided", {"shm": 6}), done.stderr
    (line,) = result["fallbacks"]
    assert line.startswith("from verbs to shm: ")

    done = rayrdma(*RUN, "--transport", "verbs", card=card, by=by)
    (error,) = done.stderr.splitlines()
    assert (done.returncode, done.stdout) == (69, "")

    findings = {each["what"]: each for each in json.loads(rayrdma("doctor", "--json", card=card, by=by).stdout)}
    assert findings["runs on this host"]["why"].startswith("shm, ")
    for text in line, error, findings["runs on this host"]["why"]:
        assert cause in text
        assert remedy in text


@pytest.mark.parametrize(("card", "cause"), [("silent", "IBV_WC_RETRY_EXC_ERR"), ("removed", "Input/output error")])
def test_a_card_that_fails_after_the_probe_is_a_loss(rayrdma, card, cause):
    result = json.loads(rayrdma(*RUN, "--timeout", "4", card=card).stdout)
    assert (result["verdict"], result["cause"], result["transports"]) == ("unknown", "lost", {"verbs": 6})
    (line,) = result["losses"]
    assert cause in line
    assert line.endswith(REMEDY)


def test_ray_channel_needs_no_experimental_channels(rayrdma, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(WITHOUT_CHANNELS)
    result = json.loads(rayrdma(*RUN, "--transport", "ray-channel").stdout)
    assert (result["verdict"], result["transports"]) == ("decided", {"ray-channel": 6})
