"""Calls quorate-haproxy directly, as an unprivileged user, with unusual inputs, files and timing."""

import fcntl
import itertools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ..harness import Server, until
from ..isolated import check, fail, run
from .master import LIMIT, Master
from .traffic import Stream, WebServer

USER = 65534
# A private mount. Unlike the test's directory, every user can reach it.
HOME = Path("/var/lib/haproxy")
FILE = HOME / "backends/web.cfg"
MAIN_FILE = HOME / "main.cfg"
# The `haproxy` that the program finds on its PATH.
CHECKER = HOME / "bin/haproxy"
BACKEND = b"backend web\n    balance roundrobin\n"
MAIN = """defaults
    mode http
    timeout connect 30s
    timeout client 5m
    timeout server 5m
frontend public
    bind 127.0.0.1:80
    default_backend web
"""
# Loaded after the backends. While the file `hold` exists, it stops a reload that has already read them.
HOLD = f"""while os.rename("{HOME}/hold", "{HOME}/hold") do
    io.open("{HOME}/held", "w"):close()
    os.execute("sleep 0.05")
end
"""


class Result(NamedTuple):
    status: int
    output: str
    errors: str


def inputs(*instances: tuple[object, object]) -> str:
    services = {f"web-{index}": {"address": address, "port": port} for index, (address, port) in enumerate(instances)}
    return json.dumps({"services": services})


def pool_of(*numbers: int) -> str:
    return inputs(*((f"127.0.1.{number}", 8080) for number in numbers))


def names(*numbers: int) -> set[str]:
    return {f"127.0.1.{number}:8080" for number in numbers}


def saved() -> set[str]:
    return set(re.findall(r"^    server (\S+) \1 id \d+\s*$", FILE.read_text("latin-1"), re.MULTILINE))


def begin(*options: str, backend: str = "web", user: int = USER) -> subprocess.Popen[str]:
    words = [f"{HOME}/quorate-haproxy", f"--directory={FILE.parent}", f"--socket={HOME}/master", f"--timeout={LIMIT}"]
    pipe = subprocess.PIPE
    env = {"PATH": f"{CHECKER.parent}:/usr/bin", "SSH_ORIGINAL_COMMAND": backend}
    return subprocess.Popen(
        [*words, *options], stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=env, user=user, group=user, umask=0o77
    )


def call(text: str, *options: str, backend: str = "web", user: int = USER) -> Result:
    process = begin(*options, backend=backend, user=user)
    output, errors = process.communicate(text)
    return Result(process.returncode, output, errors)


def call_until_available(text: str, *options: str) -> Result:
    """On a busy machine, a reload can outlast the script's patience. Like the agent, this then tries once more."""
    result = call(text, *options)
    return call(text, *options) if "cannot update HAProxy" in result.errors else result


class ScriptChecks:
    def __init__(self, work: Path, script: Path) -> None:
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", HOME)
        shutil.copy(script, HOME / "quorate-haproxy")
        (HOME / "quorate-haproxy").chmod(0o755)
        CHECKER.parent.mkdir()
        CHECKER.symlink_to(shutil.which("haproxy") or "haproxy")
        # Otherwise the program would silently use the installed version.
        if subprocess.run(["test", "-x", CHECKER], user=USER, group=USER, check=False).returncode:
            fail(f"user {USER} cannot run {CHECKER.resolve()}")
        FILE.parent.mkdir()
        os.chown(FILE.parent, USER, USER)
        FILE.write_bytes(BACKEND)
        MAIN_FILE.write_text(MAIN)
        (HOME / "hold.lua").write_text(HOLD)
        (HOME / "last.cfg").write_text(f"global\n    insecure-fork-wanted\n    lua-load {HOME}/hold.lua\n")
        self.files = ["-f", str(MAIN_FILE), "-f", str(FILE.parent), "-f", f"{HOME}/last.cfg"]
        words = ["haproxy", "-W", "-db", "-n", "200", "-S", f"{HOME}/master,uid,{USER},mode,600", *self.files]
        self.haproxy = Server(work / "script-haproxy", words, "127.0.0.1:80")
        self.master = Master(HOME / "master")
        until("HAProxy has started", self.master.worker, limit=LIMIT)

    def run(self) -> None:
        self.reject_bad_calls()
        self.reject_unusable_instances()
        self.preserve_file()
        self.pass_options()
        self.survive_rejected_servers()
        self.repair_servers()
        self.remove_streaming_server()
        self.overlap_calls()
        self.overlap_reload()
        self.reload_before_each_command()
        self.change_large_pool()
        self.lose_haproxy()

    def signal_reload(self) -> None:
        self.haproxy.process.send_signal(signal.SIGUSR2)

    def reset(self, lines: bytes = b"") -> None:
        FILE.unlink()
        FILE.write_bytes(BACKEND + lines)
        os.chown(FILE, USER, USER)
        self.master.reload(self.signal_reload)

    def expect(self, what: str, result: Result, servers: set[str]) -> None:
        pool = set(self.master.pool()) - {"sorry"}
        check(result.status == 0 and pool == saved() == servers, f"script: {what}", (result, pool, saved()))

    def expect_error(self, message: str, text: str, *options: str, backend: str = "web") -> None:
        before = FILE.read_bytes(), set(self.master.pool()), set(FILE.parent.iterdir())
        result = call(text, *options, backend=backend)
        after = FILE.read_bytes(), set(self.master.pool()), set(FILE.parent.iterdir())
        holds = result.status == 1 and message in result.errors and "Traceback" not in result.errors
        check(holds and before == after, f'script: "{message}" changes nothing: {backend!r}, {text[:24]!r}', result)

    def reject_bad_calls(self) -> None:
        self.expect("it fills a backend in a file that belongs to root", call(pool_of(1, 2)), names(1, 2))
        check(call(pool_of(2, 1)) == Result(0, "", ""), "script: it prints nothing if nothing changes")
        self.expect_error("not valid JSON", pool_of(3)[:-2])
        self.expect_error('no "services" object', "{}")
        self.expect_error("not a backend name", pool_of(3), backend="../main")
        self.expect_error("wbe.cfg does not exist", pool_of(3), backend="wbe")
        for message in ("no instance has an IP address", "instance 'web-0' needs an IP address"):
            self.expect_error(message, inputs(("app.example.com", 80)))
        FILE.write_bytes(b"\xef\xbb\xbf" + BACKEND)
        self.expect_error("byte order mark", pool_of(3))
        FILE.write_bytes(BACKEND)
        FILE.parent.chmod(0o555)
        self.expect_error("to create a file in its directory", pool_of(3))
        FILE.parent.chmod(0o755)
        self.expect("an input without instances empties the pool", call(inputs()), set())

    def reject_unusable_instances(self) -> None:
        unusable = [("app.example.com", 8080), ("127.0.1.9", 0)]
        spellings = ["127.0.1.1", "::ffff:127.0.1.1", "::1", "2001:DB8:0::"]
        usable = [(address, 8080) for address in spellings]
        call(pool_of(2))
        result = call(inputs(*unusable, *usable))
        servers = {"127.0.1.1:8080", "::1:8080", "2001:db8:::8080"}
        holds = result.status == 1 and set(self.master.pool()) == saved() == servers
        check(holds, "script: unusable instances fail the run, but no addition or removal", result)
        listed = re.findall(r"instance 'web-(\d+)' needs .* Correct its registration, or .*`filter`", result.errors)
        check(listed == [*map(str, range(len(unusable)))], "script: it lists each one, with advice", result.errors)
        check(call(inputs(*unusable, *usable)) == Result(1, "", result.errors), "script: a repeat fails too")
        self.expect("it succeeds without them, and merges the spellings of an address", call(inputs(*usable)), servers)
        self.master.reload(self.signal_reload)
        check(set(self.master.pool()) == servers, "script: HAProxy reads IPv6 servers from the file")

    def preserve_file(self) -> None:
        head = b"# caf\xe9 \x85 it's\r\n\r\nbackend\tweb # pool\r\n\t# server 127.0.1.7:8080 127.0.1.7:8080\r\n"
        tail = b"\tserver sorry 127.0.1.99:8080 backup\r\n# the end"
        target = FILE.with_name("linked")
        target.write_bytes(head + b"\tserver 127.0.1.8:8080 127.0.1.8:8080 weight 2\r\n" + tail)
        os.chown(target, USER, 4242)
        target.chmod(0o640)
        FILE.unlink()
        FILE.symlink_to(target)
        self.expect("it follows a symbolic link", call(pool_of(1), user=0), names(1))
        expected = head + tail + b"\r\n    server 127.0.1.1:8080 127.0.1.1:8080 id 715607\r\n"
        check(target.read_bytes() == expected, "script: other lines keep every byte", target.read_bytes())
        status = target.stat()
        kept = (status.st_uid, status.st_gid, status.st_mode & 0o777, set(FILE.parent.iterdir()))
        check(
            kept == (USER, 4242, 0o640, {FILE, target}), "script: it keeps the owner and mode, and adds no file", kept
        )
        self.master.reload(self.signal_reload)
        check(call(inputs()).status == 0 and set(self.master.pool()) == {"sorry"}, "script: other servers stay")
        target.unlink()

    def pass_options(self) -> None:
        self.reset(
            b"    default-server weight 3 init-addr last,none maxconn '7' # weight 9, it's a comment\n"
            b'    default-server "weight" 5 agent-check agent-port 9 agent-send "a;b #c"\\ d check\n'
        )
        self.expect("it adds a server with quoted and DNS options", call(pool_of(1)), names(1))
        for when in ("at once", "after a reload"):
            [row] = self.master.statistics().values()
            options = (row["uweight"], row["slim"], row["check_rise"], row["agent_rise"])
            check(options == ("5", "7", "2", "1"), f"script: all default-server lines apply {when}", options)
            self.master.reload(self.signal_reload)

    def survive_rejected_servers(self) -> None:
        existing = b"    server 127.0.1.1:8080 127.0.1.1:8080\n    server 127.0.1.2:8080 127.0.1.2:8080\n"
        for message, lines in {
            "dynamic load balancing": b"    balance source\n",
            "'non-stick' option is not accepted": b"    default-server non-stick\n",
            "web.cfg:3": b'    default-server inter "${INTERVAL-2s}"\n',
        }.items():
            self.reset(existing + lines)
            result = call(pool_of(2, 3))
            holds = result.status == 1 and message in result.errors and set(self.master.pool()) == names(2)
            check(holds, f'script: "{message}" fails the run, but not the removal', result)
            self.master.reload(self.signal_reload)
            check(set(self.master.pool()) == names(2, 3), "script: a reload adds the rejected server", saved())
        self.reset(b"    balance source\n")
        result = call(inputs(("127.0.1.1", 8080), ("127.0.1.2", 0)))
        holds = "dynamic load balancing" in result.errors and "instance 'web-1'" in result.errors
        check(result.status == 1 and holds, "script: an unusable instance hides no rejected server", result)
        # A running HAProxy loads no file, so only a reload can add the first server that needs a certificate.
        pem = HOME / "client.pem"
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=lb", "-keyout", pem, "-out", pem)
        self.reset(f"    default-server ssl verify none crt {pem}\n".encode())
        check(call(pool_of(1)).status == 1, "script: a certificate that is not loaded fails the run")
        self.master.reload(self.signal_reload)
        self.expect("it adds servers with that certificate after a reload", call(pool_of(1, 2)), names(1, 2))

    def repair_servers(self) -> None:
        self.reset(b"    default-server check\n")
        self.master.send("@1 add server web/127.0.1.1:8080 127.0.1.1:8080 check")
        self.expect("it enables a server that an interrupted call added", call(pool_of(1)), names(1))
        until("the server's check finds no listener", lambda: set(self.master.pool().values()) == {"DOWN"}, limit=LIMIT)
        check(call(pool_of(1)) == Result(0, "", ""), "script: it leaves a server alone that is down")
        self.reset()
        call(pool_of(1, 2))
        self.master.send("@1 set server web/127.0.1.1:8080 state drain; @1 disable server web/127.0.1.2:8080")
        result = call(pool_of(1, 2))
        holds = result.output == "added 127.0.1.2:8080\n" and self.master.pool()["127.0.1.1:8080"] == "DRAIN"
        check(holds, "script: it enables a disabled server, and leaves a drained one", result)
        self.expect("it removes a drained server", call(pool_of(2)), names(2))

    def remove_streaming_server(self) -> None:
        server = WebServer("::1")
        call(inputs((server.host, 8080)))
        stream = Stream("127.0.0.1")
        self.expect("it removes an IPv6 server that has a stream", call(pool_of(1)), names(1))
        check(stream.continues() and not call(pool_of(1)).output, "script: the stream continues, and prints nothing")
        stream.close()
        server.die()
        until("a call deletes it", lambda: call(pool_of(1)).output == f"deleted {server.address}\n", limit=LIMIT)

    def overlap_calls(self) -> None:
        pools = [range(first, first + 20) for first in range(1, 160, 20)]
        with begin() as silent, ThreadPoolExecutor(len(pools)) as threads:
            results = list(threads.map(lambda numbers: call(pool_of(*numbers)), pools))
            check(silent.poll() is None, "script: a caller that sends no input blocks no other call")
        check(not any(result.status for result in results), "script: overlapping calls succeed", results)
        pool = set(self.master.pool())
        check(pool == saved() and any(pool == names(*numbers) for numbers in pools), "script: one of them wins", pool)
        with begin("--timeout=1") as silent:
            check(silent.wait(LIMIT) == 1, "script: a caller that sends no input times out")
        with FILE.open() as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            self.expect_error("timed out after 2 s", pool_of(1), "--timeout=2")
            abandoned = begin()
            assert abandoned.stdin and abandoned.stdout
            abandoned.stdout.close()
            abandoned.stdin.write(pool_of(1))
            abandoned.stdin.close()
        check(abandoned.wait(LIMIT) == 1 and saved() == pool, "script: a call whose caller has left changes nothing")

    def overlap_reload(self) -> None:
        server = WebServer("127.0.1.200")
        call(pool_of(200))
        stream = Stream("127.0.0.1")  # Keeps the old worker alive.
        with ThreadPoolExecutor() as threads:
            (HOME / "hold").touch()
            self.signal_reload()
            until("the reload has read the old file", (HOME / "held").exists, limit=LIMIT)
            calling = threads.submit(call_until_available, pool_of(201))
            until("the script has saved the file", lambda: saved() == names(201), limit=LIMIT)
            (HOME / "hold").unlink()
            self.expect("it updates a worker that started from the old file", calling.result(), names(201))

        MAIN_FILE.write_text(MAIN + "    half an edit\n")
        self.signal_reload()
        until("the reload fails", lambda: "[failed: 1]" in self.master.send("show proc"), limit=LIMIT)
        self.expect("a failed reload stops no change", call(pool_of(1)), names(1))
        MAIN_FILE.write_text(MAIN)
        stream.close()
        server.die()

    def reload_before_each_command(self) -> None:
        """Relays the script's commands. Before one of them, it reloads HAProxy with the previous file."""
        with socket.socket(socket.AF_UNIX) as relay, ThreadPoolExecutor() as threads:
            relay.bind(str(HOME / "relay"))
            (HOME / "relay").chmod(0o666)
            relay.listen()
            relay.settimeout(0.1)
            for step in itertools.count():
                self.reset(b"    server 127.0.1.1:8080 127.0.1.1:8080\n")
                old = FILE.read_bytes()
                calling = threads.submit(call_until_available, pool_of(2), f"--socket={HOME}/relay")
                commands = 0
                while not calling.done():
                    # The connection to port 80 keeps the old worker alive.
                    with suppress(OSError), relay.accept()[0] as client, socket.create_connection(("127.0.0.1", 80)):
                        command = client.makefile().readline().strip()
                        if commands == step:
                            new = FILE.read_bytes()
                            FILE.write_bytes(old)
                            self.master.reload(self.signal_reload)
                            FILE.write_bytes(new)
                        commands += 1
                        client.sendall(self.master.send(command).encode())
                if commands <= step:
                    break
                self.expect(f"it starts again after a reload before command {step + 1}", calling.result(), names(2))
        check(step >= 6, "script: the relay interrupted an addition and a removal", step)

    def change_large_pool(self) -> None:
        self.reset(b"    cookie SERVER insert dynamic\n    dynamic-cookie-key test\n")
        ports = range(1, 2002)
        result = call(inputs(*(("127.0.1.1", port) for port in ports)))
        self.expect("it adds 2,001 servers", result, {f"127.0.1.1:{port}" for port in ports})
        check("too large to set cookies" in result.errors, "script: it warns that they have no cookies", result.errors)
        self.expect("it removes them", call(pool_of(1)), names(1))

    def lose_haproxy(self) -> None:
        for number, how in ((2, signal.SIGSTOP), (3, signal.SIGTERM)):
            self.haproxy.process.send_signal(how)
            if how == signal.SIGTERM:
                self.haproxy.process.wait(LIMIT)
            result = call(pool_of(number))
            holds = result.status == 1 and "cannot update HAProxy" in result.errors and saved() == names(number)
            check(holds, f"script: it saves the file and fails after HAProxy gets {how.name}", result)
            self.haproxy.process.send_signal(signal.SIGCONT)
        self.haproxy.start()
        until("HAProxy has started", self.master.worker, limit=LIMIT)
        check(set(self.master.pool()) == names(3), "script: HAProxy starts with the saved pool")
