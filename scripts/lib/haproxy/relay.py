"""Stands between quorate-haproxy and HAProxy's master socket, to observe a call or to act in the middle of it."""

import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import NamedTuple

from .script import HOME

PATH = HOME / "observed"
THROUGH_RELAY = f"--socket={PATH}"


class Exchange(NamedTuple):
    command: str
    response: str


@contextmanager
def relay(respond: Callable[[str], str]) -> Iterator[list[Exchange]]:
    """Serves the calls that have the option THROUGH_RELAY. If `respond` raises OSError, the connection is closed."""
    exchanges: list[Exchange] = []
    is_over = threading.Event()

    def serve() -> None:
        while not is_over.is_set():
            with suppress(OSError), listener.accept()[0] as client:
                command = client.makefile().readline().strip()
                response = respond(command)
                exchanges.append(Exchange(command, response))
                client.sendall(response.encode())

    PATH.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listener, ThreadPoolExecutor() as threads:
        listener.bind(str(PATH))
        PATH.chmod(0o666)
        listener.listen()
        listener.settimeout(0.05)
        serving = threads.submit(serve)
        # After an error in `respond`, the call must not wait for responses.
        serving.add_done_callback(lambda _: listener.close())
        try:
            yield exchanges
        finally:
            is_over.set()
        serving.result()
