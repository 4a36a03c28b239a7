"""A device's management port, which forwards connections to a real server and can misbehave."""

import contextlib
import select
import socket
import struct
import threading
import time

from ..balanced_site import HUB

PORT = 2222
# The limit of `ufw limit`: an address is rejected from its sixth connection in 30 seconds.
SSH_CONNECTIONS, SSH_WINDOW = 6, 30


class Gateway:
    """Listens on PORT. An SSH gateway sends a greeting and limits the connections of each address."""

    def __init__(self, server_port: int, is_ssh: bool = False) -> None:
        self.server_port, self.is_ssh = server_port, is_ssh
        # The seconds by which each request is delayed.
        self.delay = 0.0
        # The client address and the time of each connection.
        self.connections: list[tuple[str, float]] = []
        # The connections that never get a response. New ones are added until there are `hang_count`.
        self.hung: list[socket.socket] = []
        self.hang_count = 0
        threading.Thread(target=self.accept, args=[socket.create_server((HUB, PORT))], daemon=True).start()

    def accept(self, listener: socket.socket) -> None:
        while True:
            client, (address, _) = listener.accept()
            self.connections.append((address, now := time.monotonic()))
            recent = sum(it == address and at > now - SSH_WINDOW for it, at in self.connections)
            if self.is_ssh and recent >= SSH_CONNECTIONS:
                # Without lingering, closing resets the connection.
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                client.close()
            elif len(self.hung) < self.hang_count:
                self.hung.append(client)
            else:
                threading.Thread(target=self.forward, args=[client], daemon=True).start()

    def forward(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection((HUB, self.server_port)) as server:
            if self.is_ssh:
                client.sendall(b"SSH-2.0-gateway\r\n")
            while True:
                sender = select.select([client, server], [], [])[0][0]
                if not (data := sender.recv(65536)):
                    return
                time.sleep(self.delay if sender is client else 0)
                (server if sender is client else client).sendall(data)
