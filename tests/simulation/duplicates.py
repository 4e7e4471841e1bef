"""Makes requests arrive a second time, long after their sender has moved on.

In production, that takes a process that is paused at just the wrong instant while another one takes over its work.
Random pauses almost never do that, so these hooks produce the same requests directly.
"""

import random
from functools import partial

from ray.exceptions import GetTimeoutError

from rayrdma.framework.core.consensus.entries import Command, Open
from rayrdma.framework.core.consensus.serving import CommandGroup
from rayrdma.framework.core.state_machine.outbox_records import Forget, Receive
from rayrdma.transports.local_socket import LocalSocketClient
from tests.simulation import patching

COMMAND_PROBABILITY, DELIVERY_PROBABILITY = 0.05, 0.25
"""The probability that a client's request is duplicated, and that a dispatcher's requests are delayed."""
LINGER_S = 0.05
"""How long the connection of a duplicate stays open, so that the replica reads it."""


class LateDuplicates:
    """Duplicates clients' commands, and lets a dispatcher's requests time out and execute later."""

    def __init__(self, run):
        self._run, self._kernel = run, run.kernel
        self._random = random.Random(f"{run.seed} duplicates")
        self._delayed = {}  # by process, the last delayed requests that deliver messages
        self._handle_request = patching.current("serving.Server.handle_request")
        self._send_together = patching.current("destinations.send_together")
        patching.replace(run.world, "serving.Server.handle_request", lambda *args, **kw: self._receive(*args, **kw))
        patching.replace(run.world, "destinations.send_together", self._deliver)

    def _later(self, function):
        """Call a function after a random delay, on a new thread of the current process."""
        delay_s = 10 ** self._random.uniform(-3, 0.3)

        def call():
            self._kernel.sleep(delay_s)
            # The auditor needs a final state, and a duplicate may be the first copy that reaches a leader.
            if not self._run.stopping:
                function()

        self._kernel.spawn(self._kernel.process, call, "late duplicate")

    def _receive(self, server, client, message, *args, **kwargs):
        is_command = isinstance(message.request, Command | CommandGroup | Open)
        if is_command and self._random.random() < COMMAND_PROBABILITY:
            self._later(partial(self._send_again, server._process.protocol.spec.birth, message))
        return self._handle_request(server, client, message, *args, **kwargs)

    def _send_again(self, instance_id, message):
        """Send a request to whichever replica of its log leads now, from a new connection on that replica's node."""

        def send(path):
            try:
                connection = LocalSocketClient(path)
            except OSError:  # the leader has stopped listening
                return
            connection.send(message)
            self._kernel.sleep(LINGER_S)
            connection.close()

        for process, replica in self._run.replicas:
            if replica.spec.birth == instance_id and replica.is_leader:
                path = replica.log_dir.membership.socket_path(replica.incarnation.replica_id.process)
                self._kernel.spawn(process, partial(send, path), "late duplicate")

    def _deliver(self, requests, has_backlog=False):
        process, commands = self._kernel.process, {type(request.command) for request in requests}
        if self._run.stopping or self._random.random() >= DELIVERY_PROBABILITY:
            results = self._send_together(requests, has_backlog)
            # The worst moment for a duplicate is just after its receiver was allowed to forget the sender.
            if Forget in commands and process in self._delayed and not self._run.stopping:
                self._send_together(self._delayed.pop(process))
            return results
        if Receive in commands:
            self._delayed[process] = requests
        if self._random.random() < 0.3:  # only the response is lost
            self._send_together(requests, has_backlog)
        else:
            self._later(partial(self._send_together, requests, has_backlog))
        return [GetTimeoutError("the simulation has delayed this request")] * len(requests)
