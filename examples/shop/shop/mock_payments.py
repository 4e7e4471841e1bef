"""A mock of the payment service, on the loopback address: python -m shop.mock_payments --help"""

import contextlib
import json
import uuid
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import typer

from shop import providers


class PaymentServer(ThreadingHTTPServer):
    request_queue_size = 128  # a new leader repeats all unfinished payments at once

    def __init__(self, port: int, latency_s: float) -> None:
        super().__init__(("127.0.0.1", port), ChargeHandler)
        self.latency_s = latency_s


class ChargeHandler(BaseHTTPRequestHandler):
    server: PaymentServer

    def do_POST(self) -> None:
        with contextlib.suppress(ConnectionError):  # the client may have been killed
            self._charge()

    def _charge(self) -> None:
        try:
            body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))))
            key = uuid.UUID(self.headers.get("Idempotency-Key", ""))
            payment = providers.send("payment", str(key), body, self.server.latency_s)
        except ValueError:
            self.send_error(HTTPStatus.BAD_REQUEST, "Send a JSON object, and a UUID as the Idempotency-Key")
            return
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(payment.body).encode())


def serve(port: int = 8400, latency_s: float = providers.LATENCY_S) -> None:
    """Record every charge in SHOP_PROVIDERS_DIR. A repeated idempotency key gets the first response again."""
    with PaymentServer(port, latency_s) as server:
        print(f"recording payments to port {server.server_port} in {providers.directory()}", flush=True)
        server.serve_forever()


if __name__ == "__main__":
    typer.run(serve)
