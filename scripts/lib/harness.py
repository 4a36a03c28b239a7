"""Starts, queries and stops real agents and servers, for the test suites and the benchmarks."""

import http.client
import itertools
import json
import random
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple, NoReturn, TypeVar

T = TypeVar("T")
Block = dict[str, Any]
REPO = Path(__file__).resolve().parents[2]
# What a request to an unavailable server raises.
UNAVAILABLE = (OSError, http.client.HTTPException)


class CheckError(SystemExit):
    """A failed check. If it is not caught, the script prints the message and exits with status 1."""


def fail(why: str) -> NoReturn:
    raise CheckError(f"{Path(sys.argv[0]).name}: {why}")


def attempt(*words: str | Path) -> tuple[bool, str]:
    """Whether a command succeeded, and all that it printed."""
    done = subprocess.run(words, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    return done.returncode == 0, done.stdout


def run(*words: str | Path) -> str:
    """The standard output of a command that must succeed."""
    done = subprocess.run(words, text=True, capture_output=True, check=False)
    if done.returncode != 0:
        fail(f"{' '.join(map(str, words))}\n{done.stdout}{done.stderr}")
    return done.stdout


def default_binary() -> str:
    """The binary in QUORATE, or else a build of this working tree."""
    return str(REPO / run(REPO / "scripts/binary").strip())


def provider_mirror(directory: Path, provider: str) -> dict[str, str]:
    """Fetches a Terraform provider. Returns the environment in which Terraform installs it without a registry."""
    mirror = Path(run(REPO / "scripts/fetch/conda", f"terraform-provider-{provider}").strip(), "plugins")
    cli_config = directory / "terraform.rc"
    cli_config.write_text(f'provider_installation {{\n filesystem_mirror {{ path = "{mirror}" }}\n}}\n')
    return {"TF_CLI_CONFIG_FILE": str(cli_config), "CHECKPOINT_DISABLE": "1"}


def until(
    what: str,
    condition: Callable[[], T | None],
    pause: float = 0.1,
    limit: float = 300,
    ignore: tuple[type[Exception], ...] = UNAVAILABLE,
) -> T:
    """Polls a condition until its value is true, and returns that value. Errors in `ignore` count as false."""
    begun, reported = time.monotonic(), 0.0
    while True:
        why = ""
        try:
            if value := condition():
                return value
        except ignore as error:
            why = f" ({error!r})"
        waited = time.monotonic() - begun
        if waited > limit:
            fail(f"not within {limit:.0f} s: {what}{why}")
        if waited > reported + 30:
            reported = waited
            print(f"still waiting after {waited:.0f} s: {what}{why}", file=sys.stderr)
        time.sleep(pause)


def print_logs(directory: Path) -> None:
    for log in sorted(directory.glob("*.log")):
        print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-15:], sep="\n", file=sys.stderr)


def is_free(port: int) -> bool:
    try:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(type=kind) as probe:
                probe.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True


# Below the ephemeral range, so that Linux gives none of them to another socket before its server has started.
PORTS = filter(is_free, itertools.cycle(range(random.randrange(21000, 30000), 32000)))


def free_address() -> str:
    return f"127.0.0.1:{next(PORTS)}"


def hcl(block: Block) -> str:
    """Renders nested blocks that have no labels."""
    return "".join(
        f"{key} {{\n{hcl(it)}}}\n" if isinstance(it, dict) else f"{key} = {json.dumps(it)}\n"
        for key, it in block.items()
    )


def membership(bind: str, seeds: list[str], cluster: Block | None = None, **gossip: object) -> Block:
    """The settings of a member of the cluster that the seeds bootstrap."""
    gossip |= {"bind": bind, "join": seeds, "expect": len(seeds)}
    return {"high_availability": {"cluster": (cluster or {}) | {"gossip": gossip}}}


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body or "null")


class Api:
    """A client of a JSON API at HOST:PORT or unix://PATH. It ignores proxy variables."""

    def __init__(self, address: str, token: str = "", tls: ssl.SSLContext | None = None, timeout: float = 60) -> None:
        self.address, self.token, self.tls, self.timeout = address, token, tls, timeout
        self.connection: http.client.HTTPConnection | None = None

    def connect(self) -> http.client.HTTPConnection:
        if self.tls:
            return http.client.HTTPSConnection(self.address, timeout=self.timeout, context=self.tls)
        if not self.address.startswith("unix://"):
            return http.client.HTTPConnection(self.address, timeout=self.timeout)
        connection = http.client.HTTPConnection("localhost")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(self.timeout)
        connection.sock.connect(self.address.removeprefix("unix://"))
        return connection

    def keep_alive(self) -> None:
        """Sends all further requests on one new TCP connection."""
        self.connection = self.connect()

    def request(self, method: str, path: str, body: object = None, **headers: str) -> Response:
        if self.token:
            headers.setdefault("Authorization", f"Bearer {self.token}")
        if body is not None:
            headers.setdefault("Content-Type", "application/json")
        connection, is_reusable = self.connection or self.connect(), False
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            got = connection.getresponse()
            response, is_reusable = Response(got.status, got.headers, got.read()), connection is self.connection
            return response
        finally:
            if not is_reusable:
                connection.close()

    def expect(self, method: str, path: str, body: object = None, **headers: str) -> Response:
        """Raises OSError unless the status is 2xx."""
        response = self.request(method, path, body, **headers)
        if response.status >= 300:
            raise OSError(f"{method} {path}: {response.status} {response.body.decode(errors='replace')}")
        return response

    def get(self, path: str) -> Any:
        return self.expect("GET", path).json()


class Server(Api):
    """Starts a process in `home`, and is a client of its API. The default log is HOME.log. `popen` goes to Popen."""

    def __init__(
        self, home: Path, words: Sequence[str | Path], address: str, log: Path | None = None, **popen: Any
    ) -> None:
        super().__init__(address)
        self.home, self.words, self.popen = home, words, popen
        self.log = log or Path(f"{home}.log")
        home.mkdir(exist_ok=True)
        self.start()

    def start(self) -> None:
        self.started_at = time.monotonic()
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                self.words, cwd=self.home, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **self.popen
            )

    def stop(self, how: signal.Signals = signal.SIGTERM, limit: float = 120) -> int:
        """Returns the exit code."""
        self.process.send_signal(how)
        return self.process.wait(limit)

    def kill(self) -> None:
        self.process.kill()
        # With a timeout, `wait` polls, which would distort failover times.
        self.process.wait()

    def check_running(self) -> None:
        if self.process.poll() is not None:
            fail(f"{self.home.name} exited with status {self.process.returncode}:\n{self.log.read_text()[-1500:]}")

    def cpu(self) -> float:
        return cpu_seconds(self.process.pid)

    def peak_mib(self) -> float:
        return memory_mib(self.process.pid, "status", "VmHWM")

    def resident_mib(self) -> float:
        return memory_mib(self.process.pid, "status", "VmRSS")


class Agent(Server):
    """Starts an agent that is named after its directory. `wrapper` is a command that runs it, such as nsenter."""

    def __init__(
        self, binary: str, home: Path, config: str | Block, address: str = "", wrapper: Sequence[str] = (), **more: Any
    ) -> None:
        self.binary, self.name, self.address = binary, home.name, address or free_address()
        self.file = home / ("agent.hcl" if isinstance(config, str) else "agent.json")
        home.mkdir(exist_ok=True)
        self.configure(config)
        super().__init__(home, [*wrapper, binary, "start", "-config-file", self.file.name], self.address, **more)

    def configure(self, config: str | Block) -> None:
        own = {"id": self.name, "http_addr": self.address}
        self.file.write_text(hcl(own) + config if isinstance(config, str) else json.dumps(own | config))

    def command(self, name: str, *arguments: str) -> list[str]:
        """The command line that sends a command such as "task run" to this agent."""
        return [self.binary, *name.split(), f"-http-addr={self.address}", *arguments]

    def cli(self, name: str, *arguments: str) -> str:
        return run(*self.command(name, *arguments))

    def is_leader(self) -> bool:
        """Whether it is the leader and has loaded the tasks."""
        return self.request("GET", "/leader").status == 200

    def tasks(self) -> dict[str, Any]:
        return {task["name"]: task for task in self.get("/v1/cluster/tasks")["tasks"]}

    def await_runs(self, count: int) -> None:
        """Reads the log, because requests would cost the agent CPU time."""

        def is_done() -> bool:
            self.check_running()
            return self.log.read_bytes().count(b"task completed") >= count

        until(f"{count} runs", is_done, 0.3, 300 + count / 20)


def find_leader(agents: Iterable[Agent]) -> Agent | None:
    """The cluster member that reports itself as elected. It may still be loading the tasks."""
    return next((agent for agent in agents if agent.get("/status/cluster").get("leader") == agent.name), None)


def json_lines(log: Path) -> list[Block]:
    return [json.loads(line) for line in log.read_text().splitlines() if line.startswith("{") and line.endswith("}")]


def cpu_seconds(pid: int) -> float:
    """Reads the CPU clock of a process, as clock_getcpuclockid(3) names it. The ticks in /proc are too coarse."""
    return time.clock_gettime(~pid << 3 | 2)


def memory_mib(pid: int, file: str, field: str) -> float:
    return int(Path(f"/proc/{pid}/{file}").read_text().split(f"\n{field}:")[1].split()[0]) / 1024


def children(pid: int) -> list[int]:
    return [int(it) for file in Path(f"/proc/{pid}/task").glob("*/children") for it in file.read_text().split()]


def descendants(pid: int) -> list[int]:
    return [it for child in children(pid) for it in (child, *descendants(child))]
