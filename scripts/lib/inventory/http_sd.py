"""Tests the `http_sd` inventory and its sample program against a file server."""

import json
from pathlib import Path

from lib.inventory import transport
from lib.inventory.agents import agents, fails, sample
from lib.isolated import start

WEB = "http://127.0.0.1:8000"


def test(work: Path) -> None:
    start(work, "python3", "-m", "http.server", "--bind=127.0.0.1", f"--directory={work}", "8000")
    groups = [{"targets": ["10.2.0.1:80", "[fd00::1]:81", "FD00::2", "host"], "labels": {"job": "web", "rack": 7}}]
    (work / "targets").write_text(json.dumps([*groups, *groups, {}, {"labels": {"job": "db"}}, {"targets": None}]))
    with agents(sample("http-sd", f"{WEB}/targets") | {"every": "1s"}) as site:
        site.task_gets("each form of target arrives once", ["10.2.0.1:80", "fd00::1:81", "fd00::2:0", "host:0"])
        site.move_to({"http_sd": {"url": f"{WEB}/targets"}})

    labels = [{"ip": "10.2.0.1", "site": "b"}, {"ip": "10.2.0.1", "site": "a"}, {"ip": "10.2.0.2"}, {}]
    (work / "machines").write_text(json.dumps([{"targets": ["vm"], "labels": {"role": "web"} | it} for it in labels]))
    with agents(sample("http-sd", f"{WEB}/machines", "--name-label=role", "--address-label=ip")) as site:
        site.task_gets("duplicate names and a missing address are tolerated", ["10.2.0.1:0", "10.2.0.2:0"])
        site.move_to({"http_sd": {"url": f"{WEB}/machines", "name_label": "role", "address_label": "ip"}})
        site.shows("the incomplete one is shown with the reason", "it has no label ip")

    (work / "unlabeled").write_text(json.dumps([{"targets": ["10.2.0.1:80"]}]))
    with agents({"http_sd": {"url": f"{WEB}/unlabeled", "name": "web"}}) as site:
        site.task_gets("a constant name needs no label", ["10.2.0.1:80"])

    (work / "devices").write_text(json.dumps([{"id": 1}]))
    (work / "object").write_text("{}")
    for what, reason, path in [
        ("a mistyped address", "404", "tragets"),
        ("another kind of response", "response", "object"),
        ("another kind of list", "`targets`", "devices"),
        ("a label that no entry has", "has the label", "machines"),
    ]:
        fails(what, reason, sample("http-sd", f"{WEB}/{path}"), {"http_sd": {"url": f"{WEB}/{path}"}})
    fails("a web page", "it is HTML", {"http_sd": {"url": WEB}})
    transport.a_server_name_never_changes_the_destination(work)
    transport.retry_after_is_honored()
