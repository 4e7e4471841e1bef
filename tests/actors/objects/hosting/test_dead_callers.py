"""A command that waits for a lost predecessor does not keep a gateway from serving other callers."""

import time

import pytest
import ray

from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.serde.calls import pack
from tests.tally import Tally


def send_early(tally, count):
    """Send a new session's commands to this process's gateway, except the first. Return them all, and the results."""
    ref = tally._info
    with ref.callers.borrow() as client:
        session = client.open("a nonce")
    commands = [Command(session, number, 1, "add", pack(())) for number in range(1, count + 2)]
    return commands, [ref.gateways.current().call.remote(ENCODE((command, ()))) for command in commands[1:]]


def test_the_commands_of_a_dead_caller_do_not_block_its_gateway(world):
    def send_and_wait():
        sent.append(send_early(tally, 50))
        time.sleep(3600)

    tally, sent = Tally.remote(), []
    caller = world.start_client(world.kernel.nodes[0], "caller", send_and_wait)
    time.sleep(0.5)
    assert sent
    world.kernel.kill(caller)
    assert ray.get(tally.add.remote(), timeout=5) == 1


@pytest.mark.slow
def test_the_commands_of_a_slow_caller_execute_once_their_predecessor_arrives(world):
    tally = Tally.remote()
    commands, results = send_early(tally, 3)
    time.sleep(5)
    with tally._info.callers.borrow() as client:
        client.ask(commands[0])
    assert ray.get(results, timeout=5) == [2, 3, 4]
