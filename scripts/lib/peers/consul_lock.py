"""Waits for a Consul session lock, runs a command, and keeps the lock. `consul lock` cannot turn off the lock delay.

Usage: python3 -m lib.peers.consul_lock ADDRESS TTL_SECONDS COMMAND
"""

import subprocess
import sys
import threading
import time

from ..harness import Api, until

KEY = "/v1/kv/leader"


def acquire(consul: Api, session: str, command: str) -> None:
    index = "0"
    while True:
        response = consul.request("GET", f"{KEY}?index={index}&wait=30s")
        index = response.headers["X-Consul-Index"]
        is_held = response.status == 200 and response.json()[0].get("Session")
        if not is_held and consul.expect("PUT", f"{KEY}?acquire={session}").json():
            subprocess.run([command], check=True)
            return


def main() -> None:
    address, ttl, command = sys.argv[1:]
    consul = Api(address)
    settings = {"TTL": f"{ttl}s", "LockDelay": "0s"}
    session = until("a session", lambda: consul.expect("PUT", "/v1/session/create", settings).json()["ID"])
    threading.Thread(target=acquire, args=(consul, session, command), daemon=True).start()
    while True:
        # Consul's Go client renews at the same rate.
        time.sleep(int(ttl) / 2)
        consul.expect("PUT", f"/v1/session/renew/{session}")


if __name__ == "__main__":
    main()
