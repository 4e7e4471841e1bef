"""An HTTP or gRPC server that appends each request's body to a file, and responds with a serial number.

It is a program, because a thread of the test must not run beside a simulation.
"""

import itertools
import sys
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

SERIAL_NUMBERS = itertools.count()


def record(body, _context=None):
    with open(sys.argv[3], "ab") as file:
        file.write(body + b"\n")
    return b"%d" % next(SERIAL_NUMBERS)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1  # a response is one packet

    def do_POST(self):
        body = record(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.send_response_only(200 if self.path == "/" else 404)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST


def serve_http(port):
    ThreadingHTTPServer(("127.0.0.1", port), Handler).serve_forever()


def serve_grpc(port):
    import grpc

    methods = {"Record": grpc.unary_unary_rpc_method_handler(record)}
    server = grpc.server(ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("corpus.Witness", methods)])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    {"http": serve_http, "grpc": serve_grpc}[sys.argv[1]](int(sys.argv[2]))
