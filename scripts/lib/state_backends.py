"""Servers for Terraform's state. Each function starts one, and returns the arguments of its `backend` block."""

import json
import os
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, ClassVar

from lib.isolated import attempt, run, start, wait_until
from lib.kubernetes import ApiServer

Arguments = dict[str, Any]
POSTGRES = "postgres://test@127.0.0.1/postgres?sslmode=disable"


def s3(work: Path) -> Arguments:
    """SeaweedFS. Terraform contacts no AWS service."""
    endpoint = "http://127.0.0.1:8333"
    keys = {"accessKey": "example-id", "secretKey": "example-key"}
    users = [{"name": "test", "credentials": [keys], "actions": ["Admin"]}, {"name": "anonymous", "actions": ["Admin"]}]
    (work / "s3.json").write_text(json.dumps({"identities": users}))
    (work / "s3-data").mkdir()
    flags = ["-ip=127.0.0.1", f"-dir={work}/s3-data", "-master.volumeSizeLimitMB=8", "-volume.max=50"]
    start(work, "weed", "server", *flags, "-master.telemetry=false", "-s3", f"-s3.config={work}/s3.json")
    bucket = urllib.request.Request(f"{endpoint}/states", method="PUT")
    wait_until("the S3 server has a bucket", lambda: urllib.request.urlopen(bucket, timeout=60))
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    return {
        "bucket": "states",
        "key": "edge",
        "region": "us-east-1",
        "access_key": keys["accessKey"],
        "secret_key": keys["secretKey"],
        "endpoints": {"s3": endpoint},
        "use_path_style": True,
        "use_lockfile": True,
        "skip_credentials_validation": True,
        "skip_metadata_api_check": True,
        "skip_requesting_account_id": True,
    }


def pg(work: Path) -> Arguments:
    """PostgreSQL. It refuses to run as root, so it gets a namespace in which it has another id."""
    as_user = ["unshare", "--map-user=nobody"]
    run(*as_user, "initdb", "--no-sync", "--username=test", "--auth=trust", work / "pg-data")
    start(work, *as_user, "postgres", "-D", f"{work}/pg-data", "-k", str(work), "-h", "127.0.0.1")
    wait_until("PostgreSQL responds", lambda: attempt("psql", POSTGRES, "-c", "SELECT 1")[0])
    return {"conn_str": POSTGRES}


def kubernetes(work: Path) -> Arguments:
    ApiServer(work)
    return {"secret_suffix": "edge", "config_path": os.environ["KUBECONFIG"]}


class HttpStates(BaseHTTPRequestHandler):
    """One state and one lock for each path, as Terraform's manual describes the backend `http`."""

    states: ClassVar[dict[str, bytes]] = {}
    locks: ClassVar[dict[str, bytes]] = {}

    def do_GET(self) -> None:
        self.answer(200 if self.path in self.states else 404, self.states.get(self.path, b""))

    def do_POST(self) -> None:
        self.states[self.path.partition("?")[0]] = self.body()
        self.answer(200)

    def do_LOCK(self) -> None:
        wanted = self.body()
        holder = self.locks.setdefault(self.path, wanted)
        self.answer(200 if holder == wanted else 423, holder)

    def do_UNLOCK(self) -> None:
        self.body()
        self.locks.pop(self.path, None)
        self.answer(200)

    def body(self) -> bytes:
        return self.rfile.read(int(self.headers.get("Content-Length", "0")))

    def answer(self, status: int, body: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


def http(_work: Path) -> Arguments:
    server = ThreadingHTTPServer(("127.0.0.1", 0), HttpStates)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}/{{task}}"
    return {"address": url, "lock_address": url, "unlock_address": url}
