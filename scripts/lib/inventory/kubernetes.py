"""Tests the `kubernetes` inventory, its sample program and the chart's RBAC roles against a real API server."""

import base64
import json
import shutil
from pathlib import Path
from typing import Any

from lib.inventory import kubeconfigs
from lib.inventory.agents import agents, fails, poll_once, sample
from lib.isolated import REPO, attempt, check, run, start, wait_until
from lib.kubernetes import SERVER, ApiServer

SLICES = "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices"
PORTS = [{"name": "http", "port": 80}, {"name": "metrics", "port": 9100}]
ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
POD = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "6443"}
KUBECONFIG = """
apiVersion: v1
kind: Config
current-context: test
contexts:
- name: test
  context: {{cluster: test, user: test, namespace: shop}}
clusters:
- name: test
  cluster:
    server: {server}
    certificate-authority-data: {authority}
users:
- name: test
  user: {user}
"""


def endpoints(ready: dict[str, bool | None]) -> list[dict[str, Any]]:
    return [{"addresses": [address], "conditions": {"ready": it}, "nodeName": "n1"} for address, it in ready.items()]


def create_slice(server: ApiServer, name: str, service: str = "web", **fields: object) -> None:
    metadata = {"name": name, "labels": {"kubernetes.io/service-name": service}}
    server.ask(SLICES, {"metadata": metadata, "addressType": "IPv4", **fields}, "POST")


def move_pod(server: ApiServer, address: str) -> list[str]:
    """Returns what the task must get then."""
    server.ask(f"{SLICES}/web-a", {"endpoints": endpoints({address: True})}, "PATCH")
    return sorted([f"{address}:80", "10.1.0.3:80"])


def encoded(file: Path) -> str:
    return base64.b64encode(file.read_bytes()).decode()


def kubeconfig(work: Path, user: dict[str, Any]) -> str:
    text = KUBECONFIG.format(server=SERVER, authority=encoded(work / "certificate.pem"), user=json.dumps(user))
    (work / "limited").write_text(text)
    return str(work / "limited")


def grant(verb: str, resource: str) -> None:
    run("kubectl", "-n=shop", "create", "role", resource, f"--verb={verb}", f"--resource={resource}")
    run("kubectl", "-n=shop", "create", "rolebinding", resource, f"--role={resource}", "--user=quorate")
    can = ["kubectl", "-n=shop", "--as=quorate", "auth", "can-i", verb, resource]
    wait_until("the permission takes effect", lambda: attempt(*can)[0])


def the_rights_of_the_sample_suffice(server: ApiServer, work: Path) -> None:
    def both_fail(what: str, reason: str, namespace: str, file: str) -> None:
        built_in = {"kubernetes": {"namespace": namespace, "kubeconfig": file}}
        fails(what, reason, sample("kubernetes", namespace, KUBECONFIG=file), built_in)

    limited = kubeconfig(work, {"token": server.token, "as": "quorate"})
    both_fail("a mistyped namespace", "not found", "shpo", str(work / "kubeconfig"))
    both_fail("an account without permissions", "Forbidden", "shop", limited)
    grant("get", "namespaces")
    both_fail("one that may not list", "endpointslices", "shop", limited)
    grant("list", "endpointslices")
    with agents(sample("kubernetes", "shop", "--port=http", KUBECONFIG=limited), env={"KUBECONFIG": limited}) as site:
        site.task_gets("each ready endpoint reaches the task once", ["10.1.0.1:80", "10.1.0.3:80"])
        site.move_to({"kubernetes": {"port": "http"}, "every": "1s"})
        site.shows("it says that it may not watch", "the `watch` permission")
        site.task_gets("a poll finds a change", move_pod(server, "10.1.0.2"))
    _, said = poll_once({"kubernetes": {"kubeconfig": limited, "port": "htpp"}})
    check("it has no port named" in said, "a mistyped port is reported", said)


def credentials_of_a_kubeconfig_work(server: ApiServer, work: Path) -> None:
    user = {"client-certificate-data": encoded(work / "client.pem"), "client-key": "client.key"}
    succeeded, said = poll_once({"kubernetes": {"kubeconfig": kubeconfig(work, user)}})
    check(succeeded, "a client certificate is accepted", said)

    # The first token of this program is no longer valid.
    answer = """printf '{"status": {"token": "%s"}}' "$TOKEN" """
    (work / "login").write_text(f"#!/bin/sh\n[ -e calls ] || TOKEN=revoked\necho >> calls\n{answer}\n")
    (work / "login").chmod(0o755)
    program = {"command": "./login", "env": [{"name": "TOKEN", "value": server.token}]}
    with agents({"kubernetes": {"kubeconfig": kubeconfig(work, {"exec": program}), "port": "http"}}) as site:
        site.task_gets("a credential program is run", ["10.1.0.2:80", "10.1.0.3:80"])
        site.poll()
        check((site.all[0].home / "calls").read_text() == "\n\n", "it is run again only for a rejected token")


def unusable_files_keep_the_last_good_credentials(server: ApiServer, work: Path) -> None:
    token, key = work / "rotated.token", work / "rotated.key"
    token.write_text(server.token)
    shutil.copy(work / "client.key", key)
    file = Path(kubeconfig(work, {"client-certificate": "client.pem", "client-key": key.name}))
    inventory = {"kubernetes": {"kubeconfig": str(file), "port": "http"}}
    with agents(inventory) as site:
        instances = site.poll()
        run("openssl", "genpkey", "-algorithm=ed25519", f"-out={key}")
        check(site.poll() == instances, "a key that does not match its certificate is not used")
        file.unlink()
        site.reload(inventory | {"every": "1h"})
        check(site.poll() == instances, "a reload keeps a kubeconfig that is missing")
        kubeconfig(work, {"tokenFile": token.name})
        site.poll()
        token.write_text("")
        check(site.poll() == instances, "an empty token is not used")
        token.write_text("revoked")
        check("401" in site.ask("inventory refresh", "site"), "a new token is used")
        token.unlink()
        said = site.ask("inventory refresh", "site")
        check("401" in said and token.name in said, "a rejection mentions the missing file", said)


def mount_account(work: Path) -> None:
    """Installs the chart, and does what a kubelet does for its pods. Only this test sees the mount."""
    values = "rbac.create=true,rbac.nodePorts=true,rbac.namespaces={shop}"
    run("helm", "install", "edge", REPO / "deploy/helm/quorate", "--set", values)
    pod = json.loads(run("kubectl", "get", "statefulset", "edge", "-o=json"))["spec"]["template"]["spec"]
    check(pod["automountServiceAccountToken"], "the chart mounts a token")
    run("mount", "-t", "tmpfs", "none", "/var/run")
    ACCOUNT.mkdir(parents=True)
    shutil.copy(work / "certificate.pem", ACCOUNT / "ca.crt")
    (ACCOUNT / "token").write_text(run("kubectl", "create", "token", pod["serviceAccountName"]))


def a_cluster_follows(server: ApiServer) -> None:
    with agents({"kubernetes": {"namespace": "shop", "port": "http"}, "every": "1h"}, 3, POD) as site:
        site.task_gets("agents in pods have the instances", ["10.1.0.2:80", "10.1.0.3:80"])
        site.task_gets("the watch delivers a change", move_pod(server, "10.1.0.4"))
        site.kill_leader()
        site.task_gets("the next leader watches", move_pod(server, "10.1.0.5"))
        # The tokens of the deleted account are invalid.
        run("kubectl", "delete", "serviceaccount", "edge")
        run("kubectl", "create", "serviceaccount", "edge")
        (ACCOUNT / "token").write_text(run("kubectl", "create", "token", "edge"))
        server.kill()
        site.shows("the outage of the server is shown", "did not respond")
        server.start()
        server.wait()
        site.task_gets("the task follows again, with the rotated token", move_pod(server, "10.1.0.6"))
        site.task_gets("the watch resumes", move_pod(server, "10.1.0.7"))
        for file in [ACCOUNT / "token", ACCOUNT / "ca.crt"]:
            contents = file.read_text()
            file.write_text("")
            check(bool(site.poll()), f"a poll succeeds while the pod's {file.name} is empty")
            file.write_text(contents)
        check(all(len(it) == 2 for it in site.runs()), "no run was missing an instance", site.runs())


def node_ports_are_listed(server: ApiServer) -> None:
    def add_node(number: int) -> None:
        addresses = [{"type": "InternalIP", "address": f"10.0.1.{number}"}]
        status = {"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]}
        server.ask("/api/v1/nodes", {"metadata": {"name": f"n{number}"}, "status": status}, "POST")

    services = "/api/v1/namespaces/shop/services"
    spec = {"type": "NodePort", "ports": [{"name": "http", "port": 80, "nodePort": 30080}]}
    server.ask(services, {"metadata": {"name": "web", "labels": {"expose": "edge"}}, "spec": spec}, "POST")
    add_node(1)
    with agents({"kubernetes": {"namespace": "shop", "node_port": True}, "every": "1h"}, env=POD) as site:
        site.task_gets("a node is listed with the node port", ["10.0.1.1:30080"])
        add_node(2)
        site.task_gets("a new node arrives", ["10.0.1.1:30080", "10.0.1.2:30080"])
        run("kubectl", "taint", "node", "n2", "ToBeDeletedByClusterAutoscaler=1:NoSchedule")
        site.task_gets("a node that the autoscaler will delete leaves", ["10.0.1.1:30080"])
        run("kubectl", "cordon", "n2")
        run("kubectl", "taint", "node", "n2", "ToBeDeletedByClusterAutoscaler-")
        site.task_gets("a node that is only cordoned passes", ["10.0.1.1:30080", "10.0.1.2:30080"])
        add_node(3)
        site.task_gets("a third node arrives", ["10.0.1.1:30080", "10.0.1.2:30080", "10.0.1.3:30080"])
        server.ask("/api/v1/nodes/n3", {"metadata": {"finalizers": ["example.com/drain"]}}, "PATCH")
        server.ask("/api/v1/nodes/n3", method="DELETE")
        site.task_gets("a node that waits for its finalizer leaves", ["10.0.1.1:30080", "10.0.1.2:30080"])
        server.ask(f"{services}/web", {"spec": {"externalTrafficPolicy": "Local"}}, "PATCH")
        site.task_gets("with the policy Local, only nodes with a pod count", ["10.0.1.1:30080"])
        selecting = {"namespace": "shop", "node_port": True, "label_selector": "expose=edge"}
        with agents({"kubernetes": selecting, "every": "1h"}, env=POD) as selected:
            selected.task_gets("a selector hides neither nodes nor unlabeled slices", ["10.0.1.1:30080"])
            run("kubectl", "-n=shop", "label", "service", "web", "expose-")
            selected.task_gets("a service that loses its label leaves", [])
        server.ask(f"{services}/web", method="DELETE")
        site.task_gets("a deleted service leaves", [])


def add_pod(server: ApiServer, number: int, namespace: str = "default", port_name: str = "http") -> None:
    pods = f"/api/v1/namespaces/{namespace}/pods"
    container = {"name": "web", "image": "web", "ports": [{"name": port_name, "containerPort": 80}]}
    spec = {"nodeName": "n1", "containers": [container]}
    server.ask(pods, {"metadata": {"name": f"web-{number}", "labels": {"app": "web"}}, "spec": spec}, "POST")
    status = {"podIP": f"10.1.1.{number}", "conditions": [{"type": "Ready", "status": "True"}]}
    server.ask(f"{pods}/web-{number}/status", {"status": status}, "PATCH")


def a_slice_that_is_made_again_causes_no_run(server: ApiServer, work: Path) -> None:
    run("kubectl", "-n=default", "create", "service", "clusterip", "web", "--tcp=80")
    add_pod(server, 1)
    with agents({"kubernetes": {"kubeconfig": f"{work}/kubeconfig"}, "every": "1h"}) as site:
        site.task_gets("the slice of the controller arrives", ["10.1.1.1:80"])
        before = len(site.runs())
        slices = ["endpointslices", "-n=default", "--selector=kubernetes.io/service-name=web", "-o=name"]
        run("kubectl", "delete", *slices)
        wait_until("the controller recreates a deleted slice", lambda: run("kubectl", "get", *slices))
        add_pod(server, 2)
        site.task_gets("a new pod arrives", ["10.1.1.1:80", "10.1.1.2:80"])
        check(len(site.runs()) == before + 1, "only that caused a run", site.runs())


def slice_reader(server: ApiServer, work: Path) -> str:
    """The kubeconfig of an account that may only list and watch slices."""
    run("kubectl", "create", "clusterrole", "slices", "--verb=list,watch", "--resource=endpointslices")
    run("kubectl", "create", "clusterrolebinding", "slices", "--clusterrole=slices", "--user=reader")
    can = ["kubectl", "--as=reader", "auth", "can-i", "watch", "endpointslices"]
    wait_until("the role takes effect", lambda: attempt(*can)[0])
    return kubeconfig(work, {"token": server.token, "as": "reader"})


def a_selector_chooses_services(reader: str) -> None:
    block = {"kubeconfig": reader, "namespace": "default", "label_selector": "expose in (edge, all),!internal"}
    with agents({"kubernetes": block, "every": "1h"}) as site:
        site.shows("a selector without a match causes a warning", "matches no service")
        run("kubectl", "-n=default", "label", "service", "web", "expose=edge")
        site.task_gets("a service that starts to match arrives", ["10.1.1.1:80", "10.1.1.2:80"])
        run("kubectl", "-n=default", "label", "service", "web", "internal=true")
        site.task_gets("a service that stops matching leaves", [])
    fails("an invalid selector", "check `label_selector`", {"kubernetes": block | {"label_selector": "a in b"}})
    fails("a selector in a mistyped namespace", "check `namespace`", {"kubernetes": block | {"namespace": "shpo"}})


def pods_need_the_target_port(server: ApiServer, work: Path, reader: str) -> None:
    def create_service(namespace: str, **spec: object) -> None:
        server.ask("/api/v1/namespaces", {"metadata": {"name": namespace}}, "POST")
        service = {"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, **spec}}
        server.ask(f"/api/v1/namespaces/{namespace}/services", service, "POST")

    admin = f"{work}/kubeconfig"
    for namespace, cluster_ip, account in [("regular", "", reader), ("headless", "None", admin)]:
        create_service(namespace, clusterIP=cluster_ip, ports=[{"port": 80, "targetPort": "http"}])
        with agents({"kubernetes": {"kubeconfig": account, "namespace": namespace}, "every": "1h"}) as site:
            site.task_gets(f"a {namespace} service starts empty", [])
            add_pod(server, 1, namespace, port_name="other")
            site.shows("a pod without the target port is reported", "endpoint web-1 of service web")
            add_pod(server, 2, namespace)
            site.task_gets("only the pod with the port arrives", ["10.1.1.2:80"])
            check(["10.1.1.1:0"] not in site.runs(), "no run had port 0", site.runs())
        printed = json.loads(run(REPO / "examples/inventory/kubernetes", namespace))
        check([it["pod"] for it in printed] == ["web-2"], "the sample omits the other pod too", printed)
    create_service("portless", clusterIP="None")
    add_pod(server, 1, "portless")
    for account in [admin, reader]:
        with agents({"kubernetes": {"kubeconfig": account, "namespace": "portless"}}) as site:
            site.task_gets("a headless service without ports keeps its pods", ["10.1.1.1:0"])


def test(work: Path) -> None:
    files = ["-keyout", f"{work}/client.key", "-out", f"{work}/client.pem"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=quorate", *files)
    sni = kubeconfigs.sni_flag(work)
    server = ApiServer(work, "--authorization-mode=RBAC", f"--client-ca-file={work}/client.pem", sni)
    server.ask("/api/v1/namespaces", {"metadata": {"name": "shop"}}, "POST")
    create_slice(server, "web-a", ports=PORTS, endpoints=endpoints({"10.1.0.1": True, "10.1.0.2": False}))
    create_slice(server, "web-b", ports=PORTS, endpoints=endpoints({"10.1.0.1": False, "10.1.0.3": None}))
    create_slice(server, "web-empty")
    the_rights_of_the_sample_suffice(server, work)
    credentials_of_a_kubeconfig_work(server, work)
    unusable_files_keep_the_last_good_credentials(server, work)
    kubeconfigs.compare_with_kubectl(work, server.token)
    mount_account(work)
    a_cluster_follows(server)
    node_ports_are_listed(server)
    flags = ["--controllers=endpointslice", "--leader-elect=false", "--secure-port=0"]
    controller = start(work, "kube-controller-manager", f"--kubeconfig={work}/kubeconfig", *flags)
    a_slice_that_is_made_again_causes_no_run(server, work)
    reader = slice_reader(server, work)
    a_selector_chooses_services(reader)
    pods_need_the_target_port(server, work, reader)
    controller.kill()
    server.kill()
