"""On three nodes whose firewall allows only Ray's ports, a run falls back to Ray, and the doctor predicts that."""

import json
import subprocess

import pytest

from tests.machines import hosts

pytestmark = [pytest.mark.machines, pytest.mark.timeout(900), pytest.mark.usefixtures("able")]

FELL_BACK = "fell back from tcp to ray-channel: node"
TRANSPORTS = "transports tcp for 5 pairs, ray-channel for 10 pairs; messages ray-channel and zeromq"


def on_head(*command):
    command = [hosts.MACHINES, "exec", "0", *command]
    done = subprocess.run(command, env=hosts.ENVIRONMENT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def submit(*arguments):
    output = on_head("ray", "job", "submit", "--address", "http://10.77.0.1:8265", "--", "rayrdma", "run", *arguments)
    return " ".join(output.split())


@pytest.mark.parametrize(("firewall", "cause"), [("drop", "timed out"), ("reject", "Connection refused")])
def test_a_job_with_default_settings_decides_with_crashes(firewall, cause, tmp_path):
    options = "--engine", "ray", "--processes", "5", "--out", str(tmp_path)
    with hosts.machines(FIREWALL=firewall):
        findings = {each["what"]: each["why"] for each in json.loads(on_head("rayrdma", "doctor", "--json"))}
        by_memories = submit("protected-memory-paxos", *options, "--crash", "p0@0,m1@0")
        by_messages = submit("paxos", *options, "--crash", "p0@0,p1@send:3")
    for output in by_memories, by_messages:
        assert "paxos decided" in output, output
        assert "never triggered" not in output, output
        assert FELL_BACK in output, output
        assert f"({cause}); open all TCP ports" in output, output
    assert TRANSPORTS in by_memories
    assert findings["node1 - node1"].startswith("tcp, messages by zeromq; ")
    for pair in "node0 - node1", "node0 - node2", "node1 - node2":
        assert findings[pair].startswith("ray-channel, messages by ray-channel; ")
        assert cause in findings[pair]


def test_the_parity_suite_passes_across_nodes():
    with hosts.machines(FIREWALL="drop"):
        output = on_head(
            "env", "PARITY_ACROSS_NODES=1", "python", "-m", "pytest", "tests/transports/parity", "-k", "ray-channel"
        )
    print(output)
