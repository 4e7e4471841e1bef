"""The shipped transports and asyncio on simulated sockets."""

import asyncio
import contextlib
import gc
import os
import time
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest

from rayrdma.framework.common.threads import in_new_thread
from rayrdma.model.errors import UsageError
from rayrdma.testing.world import clock, threads
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import Linker
from rayrdma.testing.world.network import Network
from rayrdma.transports import local_socket, tcp
from rayrdma.transports.local_socket import LocalSocket, LocalSocketClient

PATH = "/nonexistent/0.socket"
SECRET = "secret"


class Hosts:
    """The test's node, and a remote one. Echo servers and their TCP server run as processes of their own."""

    def __init__(self, kernel, network):
        self.kernel, self.network = kernel, network
        self.local, self.remote = kernel.nodes[0], kernel.add_node()

    def start(self, node, function):
        process = self.kernel.spawn_process(node, function.__name__)
        self.kernel.spawn(process, function, "main")
        self.kernel.sleep(0.01)
        return process

    def start_echo(self, node):
        def echo():
            self.server = server = LocalSocket(PATH, 1)
            while True:
                server.wait(3600)
                while message := server.take():
                    server.send(message[0], 0, 0, msgspec.Raw(message[1]))

        return self.start(node, echo)

    def start_tcp_server(self):
        def serve():
            endpoint = f"tcp://{self.remote.address}:7000"
            self.address = tcp.TcpServer(endpoint, lambda _: SECRET, None, lambda _: PATH, "01" * 32).address

        return self.start(self.remote, serve)

    def connect_over_tcp(self):
        self.start_echo(self.remote)
        server = self.start_tcp_server()
        caller = tcp.TcpCaller(f"{self.address}|{SECRET}", 0)
        assert ask(caller, b"first") == b"first"
        return server, caller


@contextlib.contextmanager
def simulate(seed):
    kernel = Kernel(seed)
    linker, network = Linker(kernel), Network(kernel)
    try:
        clock.install(kernel, linker)
        threads.install(kernel, linker)
        network.install(linker)
        linker.allow(os, "geteuid")
        linker.replace(os, "register_at_fork", lambda **hooks: None)
        linker.link()
        yield Hosts(kernel, network)
    finally:
        kernel.close()
        linker.unlink()
    assert kernel.crashes == []
    assert kernel.descriptors == {}


@pytest.fixture(params=range(6))
def hosts(request):
    with simulate(request.param) as hosts:
        yield hosts


def ask(client, data, seconds=1.0):
    client.send(msgspec.Raw(data))
    deadline = time.monotonic() + seconds
    while (response := client.receive(seconds)) is None and time.monotonic() < deadline:
        pass
    return response


def connect(host, port):
    return tcp.socket.create_connection((host, port), 0.5)


def test_a_unix_socket_carries_short_and_long_messages(hosts):
    hosts.start_echo(hosts.local)
    client = LocalSocketClient(PATH)
    for data in (b"x", bytes(range(256)) * 5000, b"y"):
        assert ask(client, data) == data
    assert hosts.server.pid(1) == hosts.kernel.process.pid


def test_a_unix_socket_belongs_to_one_node_and_closes_with_its_process(hosts):
    hosts.start_echo(hosts.remote)
    with pytest.raises(ConnectionRefusedError):
        LocalSocketClient(PATH)
    echo = hosts.start_echo(hosts.local)
    client = LocalSocketClient(PATH)
    hosts.kernel.kill(echo)
    assert client.receive(0) == b""
    with pytest.raises(ConnectionRefusedError):
        LocalSocketClient(PATH)


def test_a_paused_process_has_a_bounded_buffer_and_backlog(hosts):
    echo = hosts.start_echo(hosts.local)
    hosts.kernel.pause(echo)
    clients = [LocalSocketClient(PATH) for _ in range(129)]
    started_at = hosts.kernel.now
    with pytest.raises(BlockingIOError):
        LocalSocketClient(PATH)
    assert hosts.kernel.now - started_at == pytest.approx(local_socket.CONNECT_TIMEOUT_MS / 1000, abs=0.001)
    sent = next(number for number in range(1000) if not clients[0].offer(msgspec.Raw(b"%d" % number)))
    assert clients[0].receive(5) is None
    hosts.kernel.resume(echo)
    assert [clients[0].receive(1) for _ in range(sent)] == [b"%d" % number for number in range(sent)]


def test_epoll_reports_an_edge_once_and_a_level_until_it_is_read(hosts):
    select, events = local_socket.select, local_socket.os
    counter, level, edge = events.eventfd(0, os.EFD_NONBLOCK), select.epoll(), select.epoll()
    level.register(counter, select.EPOLLIN)
    edge.register(level, select.EPOLLIN | select.EPOLLET)
    for _ in range(2):
        events.eventfd_write(counter, 1)
        assert [edge.poll(0), edge.poll(1)] == [[(level.fileno(), select.EPOLLIN)], []]
        assert level.poll(0) == level.poll(0) == [(counter, select.EPOLLIN)]
    assert events.eventfd_read(counter) == 2
    assert level.poll(0) == []


def test_tcp_carries_short_and_long_messages_and_survives_a_reset(hosts):
    _, caller = hosts.connect_over_tcp()
    for data in (b"x", bytes(range(256)) * 9000, b"y"):
        assert ask(caller, data) == data
    caller.send(msgspec.Raw(b"again"))
    hosts.network.reset_connections(hosts.remote)
    assert caller.receive(1) == b"again"


def test_a_paused_server_acknowledges_data_and_a_partition_does_not(hosts):
    server, caller = hosts.connect_over_tcp()
    hosts.kernel.pause(server)
    assert ask(caller, b"paused", 10) is None
    assert caller.delivered
    assert not caller.unreachable
    hosts.kernel.resume(server)
    assert caller.receive(1) == b"paused"

    hosts.network.partition([hosts.remote])
    assert ask(caller, b"cut off", 0.5) is None
    assert not caller.delivered
    assert not caller.unreachable
    assert caller.receive(2) is None
    assert caller.unreachable
    hosts.network.heal()
    assert caller.receive(1) == b"cut off"


def test_a_client_reconnects_to_a_restarted_server(hosts):
    server, caller = hosts.connect_over_tcp()
    hosts.kernel.kill(server)
    assert ask(caller, b"later") is None
    assert caller.unreachable
    hosts.start_tcp_server()
    assert caller.receive(1) == b"later"


def test_keepalives_close_an_idle_connection_to_a_lost_node(hosts):
    server, caller = hosts.connect_over_tcp()
    hosts.remote.up = False
    hosts.kernel.kill(server)
    assert caller.receive(0.9) is None
    assert not caller.unreachable
    assert caller.receive(2) is None
    assert caller.unreachable


def test_a_port_accepts_refuses_or_is_silent(hosts):
    raylet = hosts.kernel.spawn_process(hosts.remote, "raylet")
    hosts.network.listen(raylet, 6379)
    for _ in range(200):
        connect(hosts.remote.address, 6379).close()
    hosts.network.partition([hosts.local])
    with pytest.raises(TimeoutError):
        connect(hosts.remote.address, 6379)
    hosts.network.heal()
    hosts.kernel.kill(raylet)
    with pytest.raises(ConnectionRefusedError):
        connect(hosts.remote.address, 6379)


def test_asyncio_runs_on_virtual_time_and_simulated_descriptors(hosts):
    hosts.start_echo(hosts.local)
    client = LocalSocketClient(PATH)

    async def main():
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(client.fileno(), readable.set)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(600):
                await readable.wait()
        await asyncio.gather(asyncio.to_thread(time.sleep, 60), in_new_thread(time.sleep, 60), asyncio.sleep(60))
        client.send(msgspec.Raw(b"x"))
        await readable.wait()
        assert loop.remove_reader(client.fileno())
        return client.receive(0)

    assert asyncio.run(main()) == b"x"
    assert hosts.kernel.now == pytest.approx(660, abs=0.1)


def test_a_real_executor_is_refused(hosts):
    async def main():
        with ThreadPoolExecutor() as executor:
            await asyncio.get_running_loop().run_in_executor(executor, int)

    with pytest.raises(UsageError, match="cannot use real threads"):
        asyncio.run(main())


def test_a_loop_on_another_fiber_is_unwound_quietly(caplog):
    unwound = []
    events = []  # asyncio refers to tasks weakly, so a collection would otherwise destroy one too early

    async def wait_forever():
        events.append(asyncio.Event())
        try:
            await events[-1].wait()
        finally:
            unwound.append(True)

    async def main(loop):
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(asyncio.sleep(5, "b"), loop))

    with simulate(0) as hosts:
        loop = asyncio.new_event_loop()
        hosts.kernel.spawn(hosts.kernel.process, loop.run_forever, "loop")
        asyncio.run_coroutine_threadsafe(wait_forever(), loop)
        assert asyncio.run_coroutine_threadsafe(asyncio.sleep(5, "a"), loop).result() == "a"
        assert asyncio.run(main(loop)) == "b"
        asyncio.run_coroutine_threadsafe(wait_forever(), loop)  # this one never starts
    assert unwound == [True]
    del loop, hosts, events[:]
    gc.collect()
    assert caplog.records == []


def test_a_seed_replays_exactly():
    def run(seed):
        cancelled = []

        async def linger(number):
            try:
                await asyncio.sleep(1000)
            finally:
                cancelled.append(number)

        async def main():
            tasks = [asyncio.create_task(linger(number)) for number in range(40)]
            await asyncio.to_thread(lambda: [ask(caller, b"x" * size) for size in range(1, len(tasks))])

        with simulate(seed) as hosts:
            hosts.kernel.stalls = 0.01
            hosts.start_echo(hosts.remote)
            hosts.start_tcp_server()
            hosts.kernel.sleep(1)
            caller = tcp.TcpCaller(f"{hosts.address}|{SECRET}", 0)
            asyncio.run(main())
            return hosts.kernel.digest, cancelled, tcp.new_key()

    assert run(1) == run(1) != run(2)
