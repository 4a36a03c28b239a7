"""The options of quorate-haproxy, on the command line and in the SSH command."""

import json
import re
from collections.abc import Mapping

from ..isolated import check
from .script import FILE, Result, ScriptChecks, call, names, pool_of


def instances_of(*services: object) -> str:
    instances = [
        {"name": name, "address": f"127.0.1.{number}", "port": 8080} for number, name in enumerate(services, 1)
    ]
    return json.dumps({"services": {f"i{number}": instance for number, instance in enumerate(instances, 1)}})


def weighted(weights: Mapping[str, object]) -> str:
    """Instances of `web`, from the weight of each ADDRESS:PORT."""
    services = {}
    for server, weight in weights.items():
        host, _, port = server.rpartition(":")
        services[server] = {"name": "web", "address": host, "port": int(port), "meta": {"weight": weight}}
    return json.dumps({"services": services})


def pool_with(*weights: object) -> str:
    return weighted({f"127.0.1.{number}:8080": weight for number, weight in enumerate(weights, 1)})


def saved_weights() -> list[int]:
    return [int(weight) for weight in re.findall(r"^    server .* weight (\d+)$", FILE.read_text(), re.MULTILINE)]


def running_weights(checks: ScriptChecks) -> list[int]:
    return [int(row["uweight"]) for _, row in sorted(checks.master.statistics().items())]


def expect_weights(checks: ScriptChecks, what: str, result: Result, weights: list[int]) -> None:
    seen = saved_weights(), running_weights(checks)
    check(result.status == 0 and seen == (weights, weights), f"weights: {what}", (result, seen))


def restrict_services(checks: ScriptChecks) -> None:
    checks.reset()
    checks.expect("--service accepts its service", call(instances_of("web", "Web"), "--service", "web"), names(1, 2))
    message = "service 'shop', so backend web was not changed. Check the backend's name in the command first"
    checks.expect_error(message, instances_of("shop"), "--service=web")
    checks.expect_error(message, instances_of("web", "shop", "web"), backend="web --service web")
    checks.expect_error(message, instances_of("web", "shop").replace("127.0.1.2", "name"), "web", "--service=web")
    checks.expect_error(message, instances_of("shop"), "--service=web", backend="web --service shop")
    checks.expect_error(message, instances_of("shop"), "web", backend="web --service web")
    checks.expect_error('has no "name", which --service needs', pool_of(3), "--service=web")
    both = instances_of("web", "shop", "web")
    checks.expect("--service can be repeated", call(both, "--service=shop", "--service=web"), names(1, 2, 3))
    checks.expect("--service accepts an empty input", call(instances_of(), "--service=web"), set())
    checks.expect("without --service, it accepts any service", call(both), names(1, 2, 3))


def parse_ssh_command(checks: ScriptChecks) -> None:
    checks.expect_error("only `--service NAME` and `--weights`", pool_of(9), backend="web --directory /tmp")
    checks.expect_error("not a backend name", pool_of(9), backend="--weights web")
    checks.reset()
    result = call(pool_with("2"), backend="web --weights --service web")
    expect_weights(checks, "the SSH command sets them", result, [2])
    checks.reset()
    result = call(pool_with("5"), "web", backend="other")
    checks.expect("a backend on the command line overrides the SSH command", result, names(1))
    result = call(pool_with("5"), "web", backend="--weights")
    expect_weights(checks, "the SSH command adds options to a backend on the command line", result, [5])
    for command, error in {"--service shop": "belongs to service", "shop --service web": "its key is for"}.items():
        result = call(instances_of("web", "web"), "web", backend=command)
        holds = result.status == 1 and error in result.errors and set(checks.master.pool()) == names(1)
        check(holds, f"script: with a backend on the command line, `{command}` changes nothing", result)


def set_weights(checks: ScriptChecks) -> None:
    checks.reset(b"    default-server weight 9\n")
    table: list[tuple[str, list[object], list[int]]] = [
        ("they override default-server", ["19", "1", "0"], [19, 1, 0]),
        ("they change on running servers", ["256", 2, "3"], [256, 2, 3]),
        ("large ones are scaled and rounded up", ["65535", "1", "0", "32768"], [256, 1, 0, 129]),
    ]
    for what, given, weights in table:
        expect_weights(checks, what, call(pool_with(*given), "--weights"), weights)
    expect_weights(checks, "1 replaces a missing one", call(pool_of(1), "--weights"), [1])
    text = weighted({"127.0.1.1:8080": "7", "::ffff:127.0.1.1:8080": "3", "name:8080": "1000"})
    result = call(text, "--weights")
    holds = result.status == 1 and saved_weights() == running_weights(checks) == [7]
    check(holds, "weights: one address gets the largest, and unusable instances are ignored", result)
    call(pool_with("5", "0"), "--weights")
    result = call(pool_with("0", "5"), "--weights")
    order = "set 127.0.1.2:8080 to weight 5\nset 127.0.1.1:8080 to weight 0\n"
    check(result.output == order, "weights: one is raised before the other is lowered", result)
    check(call(pool_with("0", "5"), "--weights") == Result(0, "", ""), "weights: a repeat prints nothing")

    checks.master.send("@1 set weight web/127.0.1.1:8080 3")
    result = call(pool_with("100", "100", "100"))
    seen = result.status, saved_weights(), running_weights(checks)
    check(seen == (0, [0, 5], [3, 5, 9]), "weights: without the option, none changes", seen)


def follow_input(checks: ScriptChecks) -> None:
    def pool(flag: object, *weights: str) -> str:
        return json.dumps(json.loads(pool_with(*weights)) | {"weights": flag})

    checks.reset()
    expect_weights(checks, '`"weights": true` sets them without the option', call(pool(True, "19", "1")), [19, 1])
    for flag in (False, None, "false", 1):
        expect_weights(checks, f'`"weights": {json.dumps(flag)}` changes none', call(pool(flag, "2", "3")), [19, 1])
    expect_weights(checks, "the option overrides the input", call(pool(False, "2", "3"), "--weights"), [2, 3])


def survive_rejected_weights(checks: ScriptChecks) -> None:
    checks.reset(b"    balance source\n")
    call(pool_with("1", "0", "1"), "--weights")
    checks.master.reload(checks.signal_reload)
    result = call(pool_with("0", "1"), "--weights")
    holds = result.status == 1 and "so reload HAProxy" in result.errors and running_weights(checks) == [1, 0]
    check(holds, "weights: a rejected one fails the run, but keeps a server in use, and applies the removal", result)
    checks.master.reload(checks.signal_reload)
    expect_weights(checks, "a reload applies it", call(pool_with("0", "1"), "--weights"), [0, 1])


def run(checks: ScriptChecks) -> None:
    restrict_services(checks)
    parse_ssh_command(checks)
    set_weights(checks)
    follow_input(checks)
    survive_rejected_weights(checks)
