"""Tests the transport of the built-in inventories: TLS server names, proxies and Retry-After."""

import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from lib.inventory.agents import Block, agents, fails, poll_once
from lib.inventory.proxy import Proxy
from lib.isolated import check, run


class Server:
    """Serves an empty list, after one 429 response for each Retry-After value in `delays`."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        delays: list[str] = []

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response_only(429 if delays else 200)
                if delays:
                    self.send_header("Retry-After", delays.pop())
                self.send_header("Content-Length", "2")
                self.end_headers()
                self.wfile.write(b"[]")

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        self.delays, self.port = delays, server.server_port
        threading.Thread(target=server.serve_forever, daemon=True).start()


def certificate(file: Path, names: str) -> list[str]:
    """Writes a self-signed certificate and its key, and returns both paths."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{file}.key"]
    run("openssl", "req", "-x509", *key, "-out", file, "-subj", "/CN=named", "-addext", f"subjectAltName={names}")
    return [str(file), f"{file}.key"]


def a_server_name_never_changes_the_destination(work: Path) -> None:
    def block(host: str, name: str) -> Block:
        tls = {"ca_cert": str(work / "cmdb.pem"), "server_name": name}
        return {"http_sd": {"url": f"https://{host}:{server.port}", "tls": tls}}

    sent_names: list[str | None] = []
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate(work / "cmdb.pem", "DNS:name.invalid,IP:127.0.0.2,IP:::1,DNS:localhost"))
    context.sni_callback = lambda _socket, name, _context: sent_names.append(name)
    server, plain, secure = Server(context), Proxy(), Proxy(context)
    for name, sni in [("name.invalid", "name.invalid"), ("127.0.0.2", None), ("::1", None)]:
        succeeded, said = poll_once(block("127.0.0.1", name))
        check(succeeded and sent_names.pop() == sni, f"the server name {name} is only verified", said)
        for proxy, scheme in [(plain, "http"), (plain, "socks5"), (secure, "https")]:
            succeeded, said = poll_once(block("cmdb.invalid", name), HTTPS_PROXY=proxy.url(scheme, host="localhost"))
            is_right = succeeded and (proxy.targets.pop(), sent_names.pop()) == (f"cmdb.invalid:{server.port}", sni)
            check(is_right, f"the {scheme} proxy connects to the host of the URL", said)
    fails("a name missing from the certificate", "not valid for", block("localhost", "127.0.0.3"))
    _, said = poll_once(block("cmdb.invalid", "name.invalid"), HTTPS_PROXY=plain.url("http", "me:mistyped"))
    is_explained = "authorization required" in said and "from HTTPS_PROXY" in said
    check(is_explained and "mistyped" not in said, "a proxy's refusal is reported", said)


def retry_after_is_honored() -> None:
    server = Server()
    url = f"http://127.0.0.1:{server.port}"
    server.delays.append("1")
    succeeded, said = poll_once({"http_sd": {"url": url}})
    check(succeeded, "a short Retry-After does not fail the poll", said)
    for kind, key in [("http_sd", "url"), ("kubernetes", "address"), ("nomad", "address")]:
        server.delays[:] = ["300", "300"]
        with agents({kind: {key: url}, "every": "100ms"}) as site:
            site.shows(f"`{kind}` reports a long Retry-After", "Retry-After")
            said = site.ask("inventory refresh", "site")
            check("429" in said and len(server.delays) == 1, "not even a refresh sends another request", said)
