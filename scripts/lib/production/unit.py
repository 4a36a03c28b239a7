"""Checks the systemd unit with a single agent: its writable paths, and a restart after a crash."""

from ..isolated import attempt, check, wait_until
from ..systemd_hosts import SystemdHost

STUBBORN_TASK = """task {
  name    = "stubborn"
  command = ["sh", "-c", "trap '' INT; echo $$ > /run/quorate/run.pid; exec sleep 600"]
  grace   = "100s"
}
"""


def check_paths(host: SystemdHost) -> None:
    config = host.path("/etc/quorate/paths.hcl")
    config.write_text('http_addr = "unix:///run/quorate/api.sock"\naudit { file = "/var/log/quorate/audit.log" }\n')
    host.follow("quorate config check -config-dir /etc/quorate")
    host.follow("rmdir /run/quorate /var/log/quorate\nsystemctl start quorate")
    host.follow("quorate ready -wait 2m -http-addr unix:///run/quorate/api.sock")

    def predicts(problem: str | None) -> None:
        config.write_text('audit { file = "/srv/audit trail/log" }\n')
        is_valid, said = attempt("ssh", host.address, "quorate config check -config-dir /etc/quorate")
        starts, _ = attempt("ssh", host.address, "systemctl restart quorate")
        said = " ".join(said.split())
        is_explained = problem in said if problem else "cannot write" not in said
        check(is_valid == starts == (not problem) and is_explained, f"config check agrees with start: {problem}", said)
        config.unlink()
        host.run("systemctl restart quorate")

    host.run("mkdir '/srv/audit trail' /etc/systemd/system/quorate.service.d")
    predicts("ReadWritePaths")
    drop_in = host.path("/etc/systemd/system/quorate.service.d/audit.conf")
    drop_in.write_text('[Service]\nReadWritePaths="/srv/audit trail"\n')
    host.run("systemctl daemon-reload")
    predicts("write access")
    host.run("chown quorate '/srv/audit trail'")
    predicts(None)


def check_crash(host: SystemdHost) -> None:
    """The hosts have no cgroup controllers, so this task has no `limits`."""
    host.path("/etc/quorate/task.hcl").write_text(STUBBORN_TASK)
    host.run("systemctl reload quorate")
    pid_file = host.path("/run/quorate/run.pid")
    wait_until("the run has started", pid_file.read_text)
    process = host.path(f"/proc/{pid_file.read_text().strip()}")
    host.follow("systemctl kill --kill-whom=main --signal=KILL quorate")
    wait_until("systemd restarts it", lambda: "NRestarts=0" not in host.run("systemctl show quorate"))
    host.follow("quorate ready -live -wait 90s")
    check(process.exists(), "the agent is back while its old run is still in its grace period")
