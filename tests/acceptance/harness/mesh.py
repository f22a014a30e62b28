"""Runs the proxies of deploy/mesh with their agents and backends, and provides clients for them."""

import contextlib
import http.client
import http.server
import json
import os
import re
import socket
import socketserver
import ssl
import threading
import time
from base64 import urlsafe_b64encode
from collections import namedtuple
from urllib.parse import quote

from . import tools
from .cluster import TRUST_DOMAIN
from .nginx import start_nginx
from .process import TIMEOUT, free_port, run, wait_for

EXAMPLE = tools.REPOSITORY / "deploy/mesh"
NAMESPACE = "shop"
ENVOYS = ("gateway", "orders", "inventory")
HOSTS = (*ENVOYS, "reports", "frontend")
# The ports in the example.
PORTS = {"gateway": 8443, "orders": 8444, "inventory": 8445, "reports": 8446, "orders-outbound": 9000}
BACKEND_PORTS = {"orders": 8080, "reports": 8081, "inventory": 6379}
TCP_AGE_MAX = 5
OUTAGE_MAX = 30
SECURE_BOOT = "sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c"
GREETING = b"ready\n"

Response = namedtuple("Response", "status headers body")


def shop_id(name):
    return f"spiffe://{TRUST_DOMAIN}/ns/{NAMESPACE}/{name}"


class Mesh(contextlib.ExitStack):
    """The hosts of the example, all on loopback. Each has its own agent, so one user can hold every identity."""

    def __init__(self, cluster):
        super().__init__()
        self.cluster = cluster
        self.ports = {name: free_port() for name in PORTS}
        self.sockets = {}
        self.forward_auth_socket = cluster.directory / "forward-auth.sock"
        backends = {"orders": HttpBackend, "reports": HttpBackend, "inventory": _TcpBackend}
        ports = {PORTS[name]: port for name, port in self.ports.items()}
        ports |= {BACKEND_PORTS[name]: self._start_backend(handler) for name, handler in backends.items()}
        # The closing delimiter keeps a port from matching the start of one that has been substituted.
        self._substitutions = {f" {old} }}": f" {new} }}" for old, new in ports.items()} | {
            "listen 8446 ": f"listen 127.0.0.1:{ports[8446]} ",
            ":8081/": f":{ports[8081]}/",
            "0.0.0.0": "127.0.0.1",
            **{f"{name}.example.org": "127.0.0.1" for name in HOSTS},
            "/run/chancery/forward-auth.sock": self.forward_auth_socket,
            "/run/chancery/nginx": cluster.directory / "nginx-identity",
            "/run/nginx.pid": cluster.directory / "nginx.pid",
            "www-data": os.getuid(),
            'max_outage = "15m"': f'max_outage = "{OUTAGE_MAX}s"',
            "max_downstream_connection_duration: 300s": f"max_downstream_connection_duration: {TCP_AGE_MAX}s",
        }

    def start_agents(self):
        for name in HOSTS:
            self.set_secure_boot(name, True)
            config = self._render("agent-nginx.toml" if name == "reports" else "agent.toml", name)
            config += f'\n[posture]\nroot = "{self.cluster.directory / f"{name}-root"}"\ninterval = "1s"\n'
            self.sockets[name] = self.cluster.add_agent(name, namespace=NAMESPACE, config=config)

    def create_entries(self):
        programs = self.cluster.directory / "bin"
        programs.mkdir()
        (programs / "chancery").symlink_to(tools.chancery())
        env = self.cluster.cli_environment() | {"PATH": f"{programs}:{os.environ['PATH']}"}
        run("sh", EXAMPLE / "entries.sh", *[os.getuid()] * 3, env=env)

    def start_proxies(self):
        directory = self.cluster.directory
        proxies = []
        for name in ENVOYS:
            config = self.cluster.write(f"{name}.yaml", self._render(f"{name}.yaml", name))
            flags = ["--disable-hot-restart", "--concurrency", "1", "--log-level", "warning"]
            proxies.append(self.cluster.spawn(f"envoy-{name}", [tools.envoy(), *flags, "-c", config]))
        wait_for("nginx's SVID", (directory / "nginx-identity/identity.pem").exists)
        site = self.cluster.write("reports.conf", self._render("reports.conf", "reports"))
        proxies.append(start_nginx(self.cluster, site))

        def are_listening():
            for proxy in proxies:
                proxy.assert_running()
            for port in self.ports.values():
                socket.create_connection(("127.0.0.1", port)).close()
            return True

        wait_for("the proxies to listen", are_listening)

    def set_secure_boot(self, host, is_enabled):
        """Changes the EFI variable from which the host's agent reads its posture."""
        path = self.cluster.directory / f"{host}-root" / SECURE_BOOT
        path.parent.mkdir(parents=True, exist_ok=True)
        path.with_name("new").write_bytes(bytes([6, 0, 0, 0, is_enabled]))
        path.with_name("new").rename(path)

    def fetch_svid(self, host):
        """Returns a directory with the current svid.pem, key.pem and bundle.pem of the host's workload."""
        directory = self.cluster.directory / f"{host}-svid"
        command = ["agent", "svid", "fetch", "--socket", f"unix://{self.sockets[host]}", "--out", directory]
        wait_for(f"the SVID of {host}", lambda: run(tools.chancery(), *command) or True)
        return directory

    def self_signed(self, name, uri):
        """Returns a directory like that of `fetch_svid`, with a certificate that the cluster did not issue."""
        directory = self.cluster.directory / f"{name}-svid"
        directory.mkdir()
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-keyout", directory / "key.pem"]
        fields = [f"subjectAltName=URI:{uri}", "basicConstraints=critical,CA:FALSE", "keyUsage=digitalSignature"]
        extensions = [part for field in fields for part in ("-addext", field)]
        run("openssl", "req", "-x509", *key, "-subj", "/CN=test", *extensions, "-out", directory / "svid.pem")
        return directory

    def connect(self, service, svid):
        """An HTTPS connection to a proxy that presents the certificate in `svid`, if any."""
        return http.client.HTTPSConnection("127.0.0.1", self.ports[service], context=self.tls(svid), timeout=TIMEOUT)

    def tls(self, svid):
        context = ssl.create_default_context(cafile=self.cluster.directory / "nginx-identity/bundle.pem")
        context.check_hostname = False
        if svid:
            context.load_cert_chain(svid / "svid.pem", svid / "key.pem")
        return context

    def _render(self, name, host):
        text = (EXAMPLE / name).read_text()
        agent = {"/run/chancery/agent.sock": self.cluster.directory / f"{host}.sock"}
        for old, new in (self._substitutions | agent).items():
            text = text.replace(old, str(new))
        return text

    def _start_backend(self, handler):
        server = self.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        return server.server_address[1]


def send(connection, method, path, token=None, headers=None):
    """Sends one request and leaves the connection open."""
    authorization = {"Authorization": f"Bearer {token}"} if token else {}
    connection.request(method, path, headers=authorization | (headers or {}))
    response = connection.getresponse()
    return Response(response.status, response.headers, response.read().decode())


class IdentityProvider:
    """An identity provider with a static RSA key."""

    URL = "https://login.example.org"

    def __init__(self, cluster, name):
        self._key = cluster.directory / f"{name}.key"
        run("openssl", "genrsa", "-out", self._key, "2048")
        modulus = bytes.fromhex(run("openssl", "rsa", "-in", self._key, "-noout", "-modulus").strip().split("=")[1])
        key = {"kty": "RSA", "alg": "RS256", "use": "sig", "kid": "1", "n": _base64(modulus), "e": "AQAB"}
        self.jwks = cluster.write(f"{name}.jwks", json.dumps({"keys": [key]}))

    def token(self, **claims):
        now = int(time.time())
        claims = {"iss": self.URL, "aud": NAMESPACE, "sub": "alice", "iat": now, "exp": now + 3600} | claims
        parts = ({"alg": "RS256", "typ": "JWT", "kid": "1"}, claims)
        message = ".".join(_base64(json.dumps(part).encode()) for part in parts)
        signature = run("openssl", "dgst", "-sha256", "-hex", "-sign", self._key, input=message).split()[-1]
        return f"{message}.{_base64(bytes.fromhex(signature))}"


class CheckClient(contextlib.ExitStack):
    """Calls `Authorization/Check` on an agent's socket as Envoy does, with just enough HTTP/2 to add little latency."""

    HEADERS = {
        ":method": "POST",
        ":scheme": "http",
        ":path": "/envoy.service.auth.v3.Authorization/Check",
        ":authority": "agent",
        "content-type": "application/grpc",
        "te": "trailers",
    }

    def __init__(self, path, destination, svid, token):
        super().__init__()
        self._socket = self.enter_context(socket.socket(socket.AF_UNIX))
        self._socket.settimeout(TIMEOUT)
        self._socket.connect(str(path))
        self._input = self.enter_context(self._socket.makefile("rb"))
        self._stream = 1
        window_update = _frame(8, 0, 0, (1 << 30).to_bytes(4, "big"))
        self._socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + _frame(4, 0, 0, b"") + window_update)
        self._headers = b"".join(b"\0" + _prefixed(name) + _prefixed(value) for name, value in self.HEADERS.items())
        authorization = field(3, field(1, "authorization"), field(2, f"Bearer {token}"))
        request = field(4, field(2, field(2, "GET"), authorization, field(4, "/orders/1")))
        source = field(1, field(5, quote((svid / "svid.pem").read_text())))
        message = field(1, source, field(2, field(4, destination)), request)
        self._message = b"\0" + len(message).to_bytes(4, "big") + message

    def check(self):
        """Returns whether the agent allows GET /orders/1, or None if it refuses to answer."""
        stream, self._stream = self._stream, self._stream + 2
        self._socket.sendall(_frame(1, 4, stream, self._headers) + _frame(0, 1, stream, self._message))
        body = b""
        while True:
            header = self._input.read(9)
            kind, flags, payload = header[3], header[4], self._input.read(int.from_bytes(header[:3], "big"))
            assert kind not in (3, 7), "the agent reset the stream or the connection"
            if kind == 4 and not flags:
                self._socket.sendall(_frame(4, 1, 0, b""))
            elif kind == 0:
                body += payload
            elif kind == 1 and flags & 1:
                # The status OK is an empty message.
                return body[5:].startswith(field(1)) if body else None


class HttpBackend(http.server.BaseHTTPRequestHandler):
    """Responds with the path and the identity headers that it received, in any spelling that a framework accepts."""

    def respond(self):
        folded = [(re.sub("[^a-z0-9]", "-", name.lower()), value) for name, value in self.headers.items()]
        values = lambda name: [value for key, value in folded if key == f"x-chancery-{name}"]
        identities = {name: values(name) for name in ("peer", "user")}
        body = json.dumps({"path": self.path} | identities).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_DELETE = respond

    def log_message(self, *_):
        pass


class _TcpBackend(socketserver.StreamRequestHandler):
    """Sends a greeting and then echoes lines."""

    def handle(self):
        with contextlib.suppress(OSError):
            self.wfile.write(GREETING)
            for line in self.rfile:
                self.wfile.write(line)


def _base64(data):
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def _frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


def _prefixed(text):
    return bytes([len(text)]) + text.encode()


def field(number, *parts):
    """A length-delimited protobuf field of less than 16 KiB."""
    value = b"".join(part.encode() if isinstance(part, str) else part for part in parts)
    length = [len(value)] if len(value) < 128 else [len(value) & 127 | 128, len(value) >> 7]
    return bytes([number << 3 | 2, *length]) + value
