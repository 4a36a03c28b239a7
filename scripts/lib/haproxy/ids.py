"""The IDs that quorate-haproxy gives its servers, and their collisions."""

import re

from ..isolated import attempt, check
from .script import BACKEND, FILE, Result, ScriptChecks, call, inputs, names, pool_of
from .traffic import Stream, WebServer, connect, send

# The script derives the same ID for these two.
FIRST, SECOND = "127.0.8.131:8080", "127.0.8.182:8080"
SHARED_ID = 70247


def pool(*servers: str) -> str:
    return inputs(*((host, int(port)) for host, port in (server.split(":") for server in servers)))


def saved_ids() -> dict[str, int]:
    return {name: int(found) for name, found in re.findall(r"server (\S+) .*\bid (\d+)", FILE.read_text())}


def running_ids(checks: ScriptChecks) -> dict[str, int]:
    return {name: int(row["sid"]) for name, row in checks.master.statistics().items() if row["status"] != "MAINT"}


def expect_valid(checks: ScriptChecks, what: str, result: Result, holds: bool) -> None:
    is_valid, output = attempt("haproxy", "-c", *checks.files)
    check(result.status == 0 and is_valid and holds, f"IDs: {what}", (result, output, FILE.read_text()[-500:]))


def upgrade_file(checks: ScriptChecks) -> None:
    servers = [WebServer(f"127.0.1.{number}") for number in (1, 2, 3)]
    lines = "".join(f"    server {server.address} {server.address}\n" for server in servers)
    checks.reset(f"    balance uri\n    hash-type consistent\n{lines}".encode())
    connection = connect("127.0.0.1")

    def routes() -> list[str]:
        responses = (send(connection, path=f"/page/{page * 7919}") for page in range(50))
        return [response.read().decode() + response.headers["Instance"] for response in responses]

    stream = Stream("127.0.0.1")
    before = routes(), running_ids(checks), connection.sock
    result = call(pool_of(1, 2, 3))
    holds = result == Result(0, "", "") and saved_ids().keys() == names(1, 2, 3)
    expect_valid(checks, "a file without IDs gets them", result, holds)
    is_same = (routes(), running_ids(checks), connection.sock) == before
    check(is_same and stream.continues(), "IDs: that moves no client, and closes no connection")
    stream.close()
    connection.close()
    for server in servers:
        server.die()


def collide_in_pool(checks: ScriptChecks) -> None:
    checks.reset()
    call(pool(SECOND))
    result = call(pool(SECOND, FIRST))
    holds = saved_ids().get(SECOND) == SHARED_ID and saved_ids() == running_ids(checks)
    expect_valid(checks, f"{SECOND} keeps its ID, and {FIRST} takes another", result, holds)
    other = saved_ids().get(FIRST)
    checks.master.reload(checks.signal_reload)
    result = call(pool(FIRST))
    expect_valid(checks, "it keeps that one when the collision is over", result, saved_ids() == {FIRST: other})

    checks.reset()
    servers = [f"127.1.{port % 250}.1:{port}" for port in range(1, 300)] + [FIRST, SECOND]
    result = call(pool(*servers))
    ids = set(saved_ids().values())
    holds = len(ids) == len(servers) and all(2**16 <= found < 2**20 for found in ids)
    expect_valid(checks, "new servers get distinct IDs, within one turn of the hash ring", result, holds)


def collide_with_removed_server(checks: ScriptChecks) -> None:
    checks.reset()
    call(pool(FIRST))
    server = WebServer(SECOND.partition(":")[0])
    result = call(pool(SECOND))
    ids = saved_ids()
    holds = ids == running_ids(checks) and SHARED_ID not in ids.values()
    expect_valid(checks, "a replacement avoids the ID of the server that it replaces", result, holds)
    stream = Stream("127.0.0.1")
    call(inputs())
    result = call(pool(SECOND))
    holds = saved_ids() == running_ids(checks) == ids
    expect_valid(checks, "a server that returns before it is deleted gets its running ID", result, holds)
    stream.close()
    server.die()


def collide_with_operator(checks: ScriptChecks) -> None:
    checks.reset()
    with FILE.open("a") as file:
        file.write(f'\tserver sorry 127.0.1.99:8080 backup "id"\t{SHARED_ID} # id 5\n')
    result = call(pool(FIRST))
    holds = running_ids(checks) == {FIRST: saved_ids().get(FIRST)} and saved_ids()[FIRST] != SHARED_ID
    expect_valid(checks, "a new server avoids the operator's ID, before a reload", result, holds)

    checks.reset(f"    server sorry 127.0.1.99:8080 backup id {SHARED_ID}\n".encode())
    FILE.write_bytes(BACKEND + f"    server {FIRST} {FIRST} id {SHARED_ID}\n".encode())
    result = call(pool(FIRST))
    holds = saved_ids().get(FIRST) == running_ids(checks).get(FIRST)
    expect_valid(checks, "it avoids that of a server that only the running HAProxy has", result, holds)

    checks.reset()
    own = {"sorry": 7, "127.0.1.1:8080": 7, "127.0.1.2:8080": 8, "127.0.1.3:8080": 8}
    lines = "".join(f"    server {name} 127.0.1.9:8080 id {number}\n" for name, number in own.items())
    FILE.write_bytes(BACKEND + lines.encode())
    result = call(pool_of(1, 2, 3))
    holds = {name for name, number in saved_ids().items() if own[name] == number} == {"sorry", "127.0.1.2:8080"}
    expect_valid(checks, "an ID that was written by hand stays, unless it is a duplicate", result, holds)


def run(checks: ScriptChecks) -> None:
    upgrade_file(checks)
    collide_in_pool(checks)
    collide_with_removed_server(checks)
    collide_with_operator(checks)
