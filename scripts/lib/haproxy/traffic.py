"""The web servers behind HAProxy, and its clients. A client never retries."""

import itertools
import select
import socket
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.client import HTTPConnection, HTTPResponse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

from ..harness import UNAVAILABLE, until
from ..isolated import check
from .master import LIMIT

BALANCER = "10.0.0.5"
STREAM_BYTES = {"/download": 10, "/stream": 10**6}


class Handler(BaseHTTPRequestHandler):
    """An API that has nothing at `/`. Consul checks /health, and clients use /api and the streams."""

    protocol_version = "HTTP/1.1"
    server: "WebServer"

    def do_GET(self) -> None:
        healthy_status = {"/": 404, "/health": self.server.health_status}.get(self.path, 200)
        size = STREAM_BYTES.get(self.path, 0)
        self.send_response_only(503 if self.server.is_broken else healthy_status)
        self.send_header("Content-Length", str(size))
        self.send_header("Instance", self.server.address)
        self.send_header("Peer", self.client_address[0])
        self.end_headers()
        for _ in range(size):
            self.wfile.write(b".")
            time.sleep(0.05)

    def do_POST(self) -> None:
        self.do_GET()


class WebServer(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, host: str, port: int = 8080) -> None:
        self.host = host
        self.address = f"{host}:{port}"
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.health_status = 200
        self.is_broken = False
        self.connections: set[socket.socket] = set()
        super().__init__((host, port), Handler)
        threading.Thread(target=self.serve_forever, args=[0.2], daemon=True).start()

    def server_bind(self) -> None:
        """Skips the DNS lookup of the base class."""
        self.socket.bind(self.server_address)

    def process_request(self, request: Any, client_address: Any) -> None:
        self.connections.add(request)
        super().process_request(request, client_address)

    def close_request(self, request: Any) -> None:
        self.connections.discard(request)
        super().close_request(request)

    def handle_error(self, *_: object) -> None:
        """Stays silent, because HAProxy ends each health check with a connection reset."""

    def die(self) -> None:
        self.shutdown()
        self.socket.close()
        for connection in self.connections.copy():
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


def connect(host: str = BALANCER) -> HTTPConnection:
    return HTTPConnection(host, 80, timeout=LIMIT)


def send(connection: HTTPConnection, method: str = "GET", path: str = "/api", **headers: str) -> HTTPResponse:
    """Raises OSError unless the status is 200."""
    connection.request(method, path, headers=headers)
    response = connection.getresponse()
    if response.status != 200:
        raise OSError(f"status {response.status}")
    return response


def sample(header: str = "Instance", method: str = "GET", **headers: str) -> set[str]:
    """The values of a header in 30 responses, each on a new connection. A failed request yields `failed`."""
    values = set()
    for _ in range(30):
        connection = connect()
        try:
            values.add(send(connection, method, **headers).getheader(header, ""))
        except UNAVAILABLE:
            values.add("failed")
        connection.close()
    return values


class Stream:
    """A response that outlasts the test. A thread reads it, so that it cannot continue from a buffer."""

    def __init__(self, host: str = BALANCER) -> None:
        self.connection = connect(host)
        self.response = send(self.connection, path="/stream")
        self.instance = self.response.headers["Instance"]
        self.received = 0
        self.is_wanted = True
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        with suppress(*UNAVAILABLE):
            while self.is_wanted and self.response.read(1):
                self.received += 1
        self.response.close()
        self.connection.close()

    def continues(self) -> bool:
        goal = self.received + 20
        until("the stream continues or ends", lambda: self.received > goal or not self.reader.is_alive(), limit=LIMIT)
        return self.reader.is_alive()

    def close(self) -> None:
        self.is_wanted = False
        self.reader.join()


class Client(NamedTuple):
    method: str
    path: str
    keeps_alive: bool
    balancer: str = BALANCER
    # The requests go to these services in turn.
    services: Sequence[str] = ("web",)

    def run(self, results: Counter[str], is_over: threading.Event) -> None:
        """Counts `ok`, the errors, and keep-alive connections that close while `idle`, or are `closed` under a request."""
        connection = connect(self.balancer)
        services = itertools.cycle(self.services)
        while not is_over.is_set() or not results:
            if connection.sock and select.select([connection.sock], [], [], 0)[0]:
                results["idle"] += 1
                connection.close()
            is_reused = connection.sock is not None
            response = None
            try:
                response = send(connection, self.method, self.path, Host=f"{next(services)}.example.com")
                response.read()
                result = "ok"
            except UNAVAILABLE as error:
                is_closed = is_reused and response is None and isinstance(error, ConnectionError)
                result = "closed" if is_closed else f"{self}: {error!r}"
            results[result] += 1
            if result != "ok" or not self.keeps_alive:
                connection.close()
            is_over.wait(0.04)
        connection.close()


GETS = [Client("GET", "/api", keeps_alive=False), Client("GET", "/api", keeps_alive=True)]
POSTS = [Client("POST", "/api", keeps_alive=False), Client("POST", "/api", keeps_alive=True)]
DOWNLOADS = [Client("GET", "/download", keeps_alive=False)]
# The results of all `no_failed_request` blocks.
TOTALS = Counter[str]()


@contextmanager
def no_failed_request(
    when: str, clients: Sequence[Client] = GETS + POSTS + DOWNLOADS, reloads: int = 0
) -> Iterator[None]:
    """Each client sends up to 25 requests a second while the block runs. A reload may close its keep-alive connection."""
    counters = [Counter[str]() for _ in clients]
    is_over = threading.Event()
    with ThreadPoolExecutor(len(clients)) as threads:
        running = [
            threads.submit(client.run, results, is_over) for client, results in zip(clients, counters, strict=True)
        ]
        try:
            until("every client has sent a request", lambda: all(counters), limit=LIMIT)
            yield
            before = [results.total() for results in counters]
            until(
                "every client has sent more requests",
                lambda: all(results.total() > count + 1 for results, count in zip(counters, before, strict=True)),
                limit=LIMIT,
            )
        finally:
            is_over.set()
        for client in running:
            client.result()
    total = sum(counters, Counter[str]())
    TOTALS.update(total)
    are_closed_by_reloads = all(results["idle"] + results["closed"] <= reloads for results in counters)
    holds = set(total) <= {"ok", "idle", "closed"} and are_closed_by_reloads
    closed = f", apart from {total['closed']} on keep-alive connections that a reload closed" if total["closed"] else ""
    check(holds, f"none of {total.total() - total['idle']} requests fails {when}{closed}", total)
