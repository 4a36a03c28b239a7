"""A real Kubernetes API server."""

import json
import os
import secrets
import ssl
from pathlib import Path
from typing import Any

from lib.harness import Server
from lib.isolated import run, start, wait_until

SERVER = "https://127.0.0.1:6443"


class ApiServer(Server):
    """The server with its etcd, and a client of it. KUBECONFIG has admin credentials."""

    def __init__(self, work: Path, *flags: str) -> None:
        token = secrets.token_hex()
        key, certificate = f"{work}/key.pem", f"{work}/certificate.pem"
        run(*f"openssl req -x509 -newkey rsa:2048 -nodes -keyout {key} -out {certificate}".split(),
            "-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1")  # fmt: skip
        (work / "tokens").write_text(f"{token},admin,admin,system:masters\n")
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": certificate}}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (work / "kubeconfig").write_text(json.dumps(config))
        os.environ["KUBECONFIG"] = f"{work}/kubeconfig"
        # The API server refuses to advertise a loopback address.
        run("ip", "address", "add", "10.0.0.1/32", "dev", "lo")
        start(work, "etcd", f"--data-dir={work}/etcd")
        self.work = work
        command = [
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            "--advertise-address=10.0.0.1",
            "--service-cluster-ip-range=10.96.0.0/24",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={work}/tokens",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            f"--service-account-issuer={SERVER}",
            "--disable-admission-plugins=ServiceAccount",
            *flags,
        ]
        super().__init__(work / "kube-apiserver", command, SERVER.removeprefix("https://"))
        self.token, self.tls = token, ssl.create_default_context(cafile=certificate)
        self.wait()

    def wait(self) -> None:
        wait_until("the API server responds", lambda: self.ask("/api/v1/namespaces/default"))

    def ask(self, path: str, body: object = None, method: str = "GET") -> Any:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        return self.expect(method, path, body, **{"Content-Type": kind}).json()
