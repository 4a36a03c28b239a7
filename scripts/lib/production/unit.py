"""Checks the systemd unit with a single agent: its writable paths, a restart after a crash, and the journal."""

import re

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


def check_journal(host: SystemdHost) -> None:
    def messages(priority: str) -> str:
        return host.run(f"journalctl --unit quorate --output cat --priority {priority}")

    def shows(priority: str, text: str) -> None:
        wait_until(f"journalctl -p {priority} shows: {text}", lambda: text in messages(priority), 60)

    config = host.path("/etc/quorate/test.hcl")
    config.write_text('client_type = "test"\n' + STUBBORN_TASK.replace("100s", "1s"))
    host.follow("systemctl start quorate")
    shows("warning", "client_type")
    shows("info..info", "the HTTP API listens")
    wait_until("the run has started", host.path("/run/quorate/run.pid").read_text)
    host.follow("systemctl kill --kill-whom=main --signal=KILL quorate")
    shows("warning", "quorate guardian: the agent")
    config.write_text('log_format = "json"\nclient_type = "test"\n')
    host.follow("systemctl restart quorate")
    shows("warning", '"level":"WARN"')
    config.write_text('log_levl = "info"\n')
    check(not attempt("ssh", host.address, "systemctl restart quorate")[0], "an invalid configuration stops the agent")
    shows("err", "log_levl =")
    check("INFO" not in messages("warning") and "WARN" not in messages("err"), "lower levels are filtered out")
    check(not re.search(r"(?m)^<\d>", messages("debug")), "the journal removes the prefixes", messages("debug"))

    config.write_text('client_type = "test"\n')
    host.run("mkdir /etc/systemd/system/quorate.service.d")
    drop_in = host.path("/etc/systemd/system/quorate.service.d/log.conf")
    drop_in.write_text("[Service]\nStandardError=append:/var/log/quorate/agent.log\n")
    host.follow("systemctl daemon-reload\nsystemctl restart quorate")
    log = host.path("/var/log/quorate/agent.log")
    wait_until("the log goes to a file", lambda: "client_type" in log.read_text())
    check(not re.search(r"(?m)^<", log.read_text()), "that file has no prefixes", log.read_text())
