"""Tests the `nomad` inventory and its sample program against a real server and two real clients."""

import json
import os
import signal
import subprocess
from pathlib import Path

from lib.inventory import nomad_budget, nomad_pending, nomad_shared
from lib.inventory.agents import Agents, agents, fails, sample
from lib.isolated import attempt, check, run, start, wait_until
from lib.nomad import NOMAD

ADDRESS = "http://127.0.0.1:4646"
# The check of `web` passes while the test's web server has the file `healthy-PORT`.
JOB = """
job "shop-PORT" {
  constraint {
    attribute = "${node.unique.name}"
    value     = "CLIENT"
  }
  update { min_healthy_time = "1s" }
  group "shop" {
    disconnect { lost_after = "1h" }
    network {
      port "http" { static = PORT }
    }
    task "web" {
      driver = "raw_exec"
      meta { role = "web" }
      config {
        command = "/bin/sleep"
        args    = ["3600"]
      }
      service {
        name     = "SERVICE"
        provider = "nomad"
        port     = "http"
        tags     = ["b", "a"]
        check {
          type     = "http"
          path     = "/healthy-PORT"
          interval = "1s"
          timeout  = "10s"
        }
      }
    }
  }
}
"""
TLS = """
tls {
  http                = true
  rpc                 = true
  verify_https_client = true
  ca_file             = "WORK/nomad-agent-ca.pem"
  cert_file           = "WORK/global-server-nomad.pem"
  key_file            = "WORK/global-server-nomad-key.pem"
}
"""


class Nomad:
    """Server and clients are separate processes, so that each can stop responding."""

    def __init__(self, work: Path) -> None:
        self.work = work
        self.server = self.start_server("1h")
        client = NOMAD.replace("enabled          = true", "")
        ports = {"east": 5646, "west": 5647}
        self.clients = {name: self.start(name, f"{client}ports {{ http = {port} }}\n") for name, port in ports.items()}
        os.environ["NOMAD_ADDR"] = ADDRESS
        os.environ["NOMAD_TOKEN"] = "7d8a1f52-9f6e-4a53-8b8e-0c4f6a1d2e3b"
        (work / "root").write_text(os.environ["NOMAD_TOKEN"])
        wait_until("Nomad has ACLs", lambda: attempt("nomad", "acl", "bootstrap", work / "root")[0])

    def start(self, name: str, config: str) -> subprocess.Popen[bytes]:
        file = self.work / f"{name}.hcl"
        file.write_text(config + 'acl { enabled = true }\nplugin "raw_exec" {\n  config { enabled = true }\n}\n')
        flags = [f"-node={name}", f"-data-dir={self.work}/{name}", f"-config={file}", "-servers=127.0.0.1:4647"]
        return start(self.work, "nomad", "agent", *flags)

    def restart_client(self, name: str) -> None:
        """Restarts a client. Its allocations keep running."""
        self.clients[name].kill()
        self.clients[name].wait()
        command = self.clients[name].args
        assert isinstance(command, tuple)
        self.clients[name] = start(self.work, *command)

    def start_server(self, grace: str) -> subprocess.Popen[bytes]:
        """`grace`: how long a client may be silent before it is disconnected."""
        times = f'server {{\n heartbeat_grace = "{grace}"\n min_heartbeat_ttl = "2s"'
        return self.start("server", NOMAD.replace("enabled           = true", "").replace("server {", times))

    def token(self, capability: str) -> str:
        (self.work / "policy.hcl").write_text(f'namespace "default" {{ capabilities = ["{capability}"] }}')
        run("nomad", "acl", "policy", "apply", capability, self.work / "policy.hcl")
        return str(json.loads(run("nomad", "acl", "token", "create", "-json", f"-policy={capability}"))["SecretID"])

    def revoke(self, token: str) -> None:
        own = json.loads(run("nomad", "operator", "api", f"-token={token}", "-X", "GET", "/v1/acl/token/self"))
        run("nomad", "acl", "token", "delete", own["AccessorID"])

    def deploy(self, port: int, client: str, service: str = "web") -> None:
        (self.work / f"healthy-{port}").touch()
        start(self.work, "python3", "-m", "http.server", "--bind=127.0.0.1", f"--directory={self.work}", str(port))
        job = JOB.replace("PORT", str(port)).replace("CLIENT", client).replace("SERVICE", service)
        (self.work / "job.hcl").write_text(job)
        run("nomad", "job", "run", "-detach", self.work / "job.hcl")

    def has(self, port: int, status: str) -> bool:
        allocations = json.loads(run("nomad", "job", "allocs", "-json", f"shop-{port}"))
        return any(it["ClientStatus"] == status for it in allocations)


def at(*ports: int) -> list[str]:
    return [f"127.0.0.1:{port}" for port in ports]


def polls_give(site: Agents, what: str, *ports: int) -> None:
    wait_until(what, lambda: site.ask("inventory refresh", "site") and site.runs()[-1:] == [at(*ports)], 120)


def health_counts(nomad: Nomad, token: str) -> None:
    nomad.deploy(8001, "east")
    nomad.deploy(8002, "west", "${NOMAD_TASK_NAME}")
    nomad.deploy(8003, "west", "${NOMAD_META_role}")
    env = {"NOMAD_ADDR": ADDRESS, "NOMAD_TOKEN": token}
    with agents(sample("nomad", "default", "--cache=health.json", **env), env=env) as site:
        polls_give(site, "healthy instances reach the task", 8001, 8002, 8003)
        for port in (8002, 8003):
            (nomad.work / f"healthy-{port}").unlink()
        polls_give(site, "failing ones leave, although their names have variables", 8001)
        site.move_to({"nomad": {}, "every": "1s"})
        (nomad.work / "healthy-8002").touch()
        site.task_gets("one that recovers comes back", at(8001, 8002))
    run("nomad", "job", "stop", "-detach", "shop-8003")


def mistakes_fail(nomad: Nomad) -> None:
    for what, reason, namespace, token in [
        ("a mistyped namespace", "404", "defualt", os.environ["NOMAD_TOKEN"]),
        ("all namespaces", "a single namespace", "*", os.environ["NOMAD_TOKEN"]),
        ("a missing token", "403", "default", ""),
        ("a token with other permissions", "403", "default", nomad.token("read-logs")),
    ]:
        built_in = {"nomad": {"address": ADDRESS, "namespace": namespace, "token": token}}
        fails(what, reason, sample("nomad", namespace, NOMAD_ADDR=ADDRESS, NOMAD_TOKEN=token), built_in)
    fails("a mistyped region", "No path to region", {"nomad": {"address": ADDRESS, "region": "mars"}})


def a_cluster_follows(nomad: Nomad, token: str) -> None:
    file = nomad.work / "token"
    file.write_text(token + "\n")
    with agents({"nomad": {"address": ADDRESS, "token": f'{{{{ file "{file}" }}}}'}, "every": "1h"}, 3) as site:
        site.task_gets("the cluster has the instances", at(8001, 8002))
        file.write_text(nomad.token("read-job"))
        nomad.revoke(token)
        nomad.clients["west"].send_signal(signal.SIGSTOP)
        nomad.deploy(8004, "east")
        site.task_gets("the watch brings a new one, despite a new token and a silent client", at(8001, 8002, 8004))
        site.kill_leader()
        site.shows("the unresponsive client is reported", "no response from the Nomad client")
        run("nomad", "job", "stop", "-detach", "shop-8004")
        site.task_gets("the next leader watches", at(8001, 8002))
        nomad.clients["west"].send_signal(signal.SIGCONT)

        nomad.server.kill()
        nomad.server.wait()
        site.shows("the outage of the server is shown", "did not respond")
        nomad.server = nomad.start_server("10s")
        wait_until("the server is back", lambda: attempt("nomad", "job", "status")[0])
        nomad.deploy(8005, "west")
        site.task_gets("the watch resumes", at(8001, 8002, 8005))
        check(all(set(at(8001, 8002)) <= set(it) for it in site.runs()), "no run missed an instance", site.runs())

        nomad.clients["west"].kill()
        wait_until("Nomad marks the client as disconnected", lambda: nomad.has(8002, "unknown"))
        polls_give(site, "`unknown` allocations leave", 8001)
        (nomad.work / "healthy-8001").unlink()
        polls_give(site, "unless the service has no other instance", 8002, 8005)


def tls_works(work: Path) -> None:
    for words in (["ca", "create"], ["cert", "create", "-server"], ["cert", "create", "-cli"]):
        run("env", f"--chdir={work}", "nomad", "tls", *words)
    config = NOMAD.replace("enabled           = true", "") + TLS.replace("WORK", str(work))
    (work / "tls.hcl").write_text(config)
    server = start(work, "nomad", "agent", f"-data-dir={work}/tls", f"-config={work}/tls.hcl")
    env = {
        "NOMAD_ADDR": "https://127.0.0.1:4646",
        "NOMAD_REGION": "global",
        "NOMAD_CACERT": f"{work}/nomad-agent-ca.pem",
        "NOMAD_CLIENT_CERT": f"{work}/global-cli-nomad.pem",
        "NOMAD_CLIENT_KEY": f"{work}/global-cli-nomad-key.pem",
        "NOMAD_TLS_SERVER_NAME": "server.global.nomad",
    }
    with agents({"nomad": {}}, env=env) as site:
        site.shows("Nomad's variables suffice for mutual TLS", "Last answer")
    other = {"nomad": {"tls": {"server_name": "server.mars.nomad"}}, "run_env": {"set": env}}
    fails("a certificate with another name", "certificate", other)
    server.kill()
    server.wait()


def test(work: Path) -> None:
    tls_works(work)
    nomad = Nomad(work)
    token = nomad.token("read-job")
    nomad_shared.test(work)
    nomad_pending.test(work, lambda: nomad.restart_client("east"))
    nomad_budget.test(work, nomad.clients["east"])
    health_counts(nomad, token)
    mistakes_fail(nomad)
    a_cluster_follows(nomad, token)
    for process in [nomad.server, *nomad.clients.values()]:
        process.kill()
