"""The systems around the cluster: Consul's ACLs, a device, a provider registry and a notification receiver."""

import hashlib
import json
import os
import ssl
import threading
import uuid
import zipfile
from functools import partial
from http.server import BaseHTTPRequestHandler, SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from ..hosts import WORKSTATION
from ..isolated import REPO, attempt, run, start, wait_until
from ..workstation import CONSUL_AGENT


class ConsulAcls:
    """The ACLs of the Consul that the tasks watch. At first, anonymous requests can do what the first task needs."""

    MANAGEMENT_TOKEN = str(uuid.uuid4())
    # Without caching, a change takes effect on all Consul agents at once. The `agent` token is for their own nodes.
    FLAG = (
        '-hcl=acl { enabled = true, default_policy = "deny", token_ttl = "0s", policy_ttl = "0s", '
        f'tokens {{ master = "{MANAGEMENT_TOKEN}", agent = "{MANAGEMENT_TOKEN}" }} }}'
    )
    ANONYMOUS = "00000000-0000-0000-0000-000000000002"
    # The first task's module uses a key as its device.
    BALANCER_RULE = 'key_prefix "balancer/" { policy = "write" }'

    def __init__(self) -> None:
        os.environ["CONSUL_HTTP_TOKEN"] = self.MANAGEMENT_TOKEN
        rules = f'service_prefix "" {{ policy = "read" }} node_prefix "" {{ policy = "read" }} {self.BALANCER_RULE}'
        create = ["consul", "acl", "policy", "create", "-name=anonymous", f"-rules={rules}"]
        wait_until("Consul's ACLs are ready", lambda: attempt(*create)[0])
        run("consul", "acl", "token", "update", "-id", self.ANONYMOUS, "-policy-name=anonymous")

    def deny_anonymous_reads(self) -> None:
        run("consul", "acl", "policy", "update", "-name=anonymous", f"-rules={self.BALANCER_RULE}")

    @staticmethod
    def issue_token() -> str:
        token = json.loads(run("consul", "acl", "token", "create", "-policy-name=quorate", "-format=json"))
        return str(token["SecretID"])

    @staticmethod
    def revoke_token(secret: str) -> None:
        token = json.loads(run("consul", "acl", "token", "read", "-self", f"-token={secret}", "-format=json"))
        run("consul", "acl", "token", "delete", "-id", token["AccessorID"])


class Device:
    """A Consul server that denies every request without a token."""

    ADDRESS = "10.0.0.100"

    def __init__(self) -> None:
        token = str(uuid.uuid4())
        self.cli = ["env", f"CONSUL_HTTP_ADDR={self.ADDRESS}:8500", f"CONSUL_HTTP_TOKEN={token}", "consul"]
        self.accessor = ""
        run("ip", "addr", "add", f"{self.ADDRESS}/24", "dev", "site")
        acl = f'-hcl=acl {{ enabled = true, default_policy = "deny", tokens {{ master = "{token}" }} }}'
        start(Path.home(), *CONSUL_AGENT.split(), "-dev", f"-bind={self.ADDRESS}", f"-client={self.ADDRESS}", acl)
        policy = ["acl", "policy", "create", "-name=pool", '-rules=key_prefix "pool/" { policy = "write" }']
        wait_until("the device is up", lambda: attempt(*self.cli, *policy)[0])

    def issue_token(self) -> str:
        token = json.loads(run(*self.cli, "acl", "token", "create", "-policy-name=pool", "-format=json"))
        self.accessor = token["AccessorID"]
        return str(token["SecretID"])

    def revoke_token(self) -> None:
        run(*self.cli, "acl", "token", "delete", "-id", self.accessor)

    def forget_pool(self) -> None:
        run(*self.cli, "kv", "delete", "-recurse", "pool/")

    def pool(self) -> str:
        """The keys and values, with the indexes of their last writes."""
        return run(*self.cli, "kv", "get", "-recurse", "-detailed", "pool/")


def serve_registry() -> None:
    """Serves the real Consul provider to the workstation's Terraform. The hosts cannot reach this registry."""
    root = Path.home() / "registry"
    package = Path(run(REPO / "scripts/fetch/conda", "terraform-provider-consul").strip())
    (binary,) = package.glob("plugins/*/hashicorp/consul/*/linux_amd64/*")
    version, registry = binary.parts[-3], binary.parts[-6]
    download = root / f"hashicorp/consul/{version}/download/linux/amd64"
    download.parent.mkdir(parents=True)
    with zipfile.ZipFile(root / "provider.zip", "w") as archive:
        archive.write(binary, binary.name)
    checksum = hashlib.sha256((root / "provider.zip").read_bytes()).hexdigest()
    (root / "sums").write_text(f"{checksum}  provider.zip\n")
    (root / "keys").mkdir(mode=0o700)
    gpg = partial(run, "gpg", "--batch", "--homedir", root / "keys")
    gpg("--passphrase=", "--quick-generate-key", "registry", "rsa2048")
    gpg("--detach-sign", root / "sums")
    platform = {"os": "linux", "arch": "amd64"}
    release = {
        "filename": "provider.zip",
        "download_url": "/provider.zip",
        "shasum": checksum,
        "shasums_url": "/sums",
        "shasums_signature_url": "/sums.sig",
        "signing_keys": {"gpg_public_keys": [{"ascii_armor": gpg("--armor", "--export")}]},
    }
    download.write_text(json.dumps(release | platform))
    versions = {"versions": [{"version": version, "platforms": [platform]}]}
    (root / "hashicorp/consul/versions").write_text(json.dumps(versions))
    server = ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(root)))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    services = f'{{ "providers.v1" = "http://127.0.0.1:{server.server_port}/" }}'
    (root / "terraform.rc").write_text(f'disable_checkpoint = true\nhost "{registry}" {{ services = {services} }}\n')
    os.environ["TF_CLI_CONFIG_FILE"] = str(root / "terraform.rc")


class Receiver:
    """The manual's webhook, on the workstation.

    `verified` has the kind of each correctly signed request, and its task, or else its text.
    """

    NAME = "hooks.example.com"

    def __init__(self, secret: Path, sign: str) -> None:
        """`sign` is the manual's command that computes a signature."""
        self.verified: list[tuple[str, str]] = []
        self.certificate, key = Path.home() / "receiver.pem", Path.home() / "receiver.key"
        request = f"req -x509 -newkey rsa:2048 -nodes -subj /CN={self.NAME} -addext subjectAltName=DNS:{self.NAME}"
        # The default configuration would make it a CA certificate.
        run("openssl", *request.split(), "-config", os.devnull, "-out", self.certificate, "-keyout", key)
        with (Path.home() / "hosts/names").open("a") as names:
            names.write(f"{WORKSTATION} {self.NAME}\n")
        verified = self.verified

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                inputs = {
                    "timestamp": self.headers["X-Quorate-Timestamp"],
                    "body": body.decode(),
                    "secret": secret.read_text().strip(),
                }
                signature = run("env", *map("=".join, inputs.items()), "sh", "-c", sign).split()[-1]
                if self.headers["X-Quorate-Signature"] == f"sha256={signature}":
                    notification = json.loads(body)
                    verified.append((notification["kind"], notification.get("task") or notification["text"]))
                self.send_response(204)
                self.end_headers()

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate, key)
        server = ThreadingHTTPServer((WORKSTATION, 443), Handler)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
