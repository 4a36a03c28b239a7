"""Sends requests through HAProxy, and records the results by server."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException

from lib.example_balancer import enabled_servers


@dataclass
class Traffic:
    # The server of each request.
    served: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    # The pool at the time of each request.
    pools: list[set[str]] = field(default_factory=list)

    def request(self) -> None:
        try:
            self.pools.append(enabled_servers())
            with closing(HTTPConnection("127.0.0.80", timeout=60)) as connection:
                connection.request("GET", "/")
                response = connection.getresponse()
                response.read()
            (self.served if response.status == 200 else self.failed).append(response.getheader("X-Server", "none"))
        except (OSError, HTTPException) as error:
            self.failed.append(repr(error))


@contextmanager
def clients() -> Iterator[Traffic]:
    """Starts ten requests a second while the block runs. A request that hangs does not delay the others."""
    traffic, is_over = Traffic(), threading.Event()
    with ThreadPoolExecutor(32) as threads:

        def send() -> None:
            while not is_over.wait(0.1):
                threads.submit(traffic.request)

        sending = threads.submit(send)
        try:
            yield traffic
        finally:
            is_over.set()
        sending.result()
