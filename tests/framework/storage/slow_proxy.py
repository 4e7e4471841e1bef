"""A proxy on loopback that delays each request to an HTTP server."""

import re
import select
import socket
import threading
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer

REQUEST_LINE = re.compile(rb"([A-Z]+) (/\S*) HTTP/1.1\r\n")
POLL_S = 0.1


class Listener(ThreadingTCPServer):
    request_queue_size = 256


@contextmanager
def slow_proxy(address, delay):
    """Yield the address of a proxy that calls ``delay(method, path)`` before it forwards a request to ``address``."""
    host, port = address.split(":")
    closed = threading.Event()

    class Connection(BaseRequestHandler):
        def handle(self):
            client = self.request
            with suppress(ConnectionError), socket.create_connection((host, int(port))) as server:
                for end in client, server:
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while not closed.is_set():
                    for source in select.select([client, server], [], [], POLL_S)[0]:
                        if not (data := source.recv(1 << 20)):
                            return
                        # A client waits for each response, so its next request starts a new read.
                        if source is client and (request := REQUEST_LINE.match(data)):
                            delay(request[1].decode(), request[2].decode())
                        (server if source is client else client).sendall(data)

    with Listener(("127.0.0.1", 0), Connection) as listener:
        thread = threading.Thread(target=listener.serve_forever, args=(POLL_S,))
        thread.start()
        try:
            yield f"127.0.0.1:{listener.server_address[1]}"
        finally:
            closed.set()
            listener.shutdown()
            thread.join()
