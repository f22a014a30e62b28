"""Servers of the Vault API: a real Vault, Chancery's nodes, and one address that can point to either."""

import base64
import contextlib
import http.client
import itertools
import json
import secrets
import select
import socket
import socketserver
import ssl
import tempfile
import threading
from dataclasses import dataclass, replace
from pathlib import Path

from . import vault_tools
from .process import TIMEOUT, free_port, run, wait_for

AEAD = ["aes128-gcm96", "aes256-gcm96", "chacha20-poly1305"]
ECDSA = ["ecdsa-p256", "ecdsa-p384", "ecdsa-p521"]
RSA = ["rsa-2048", "rsa-3072", "rsa-4096"]
# The parameters that create every kind of transit key, by the name of the key.
KEYS = {
    **{kind: {"type": kind} for kind in [*AEAD, "ed25519", *ECDSA, *RSA]},
    **{f"Derived_{kind}": {"type": kind, "derived": True} for kind in [*AEAD, "ed25519"]},
    **{f"Convergent.{kind}": {"type": kind, "derived": True, "convergent_encryption": True} for kind in AEAD},
    "hmac": {"type": "hmac", "key_size": 48},
}


def b64(data):
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


@dataclass
class Server:
    """An address, and a token to use there."""

    address: str
    ca_file: Path
    token: str = ""
    # The files of a client certificate and its key.
    certificate: tuple = ()
    max_tls: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3

    @property
    def url(self):
        return f"https://{self.address}"

    def using(self, token="", **changes):
        """The same server with another token."""
        return replace(self, token=token, **changes)

    def send(self, method, path, body=None, headers=None):
        """Sends one request on a new connection. Returns the status and the body, which is parsed if it is JSON."""
        tls = ssl.create_default_context(cafile=self.ca_file)
        tls.maximum_version = self.max_tls
        if self.certificate:
            tls.load_cert_chain(*self.certificate)
        headers = ({"X-Vault-Token": self.token} if self.token else {}) | (headers or {})
        body = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        with contextlib.closing(http.client.HTTPSConnection(self.address, context=tls, timeout=TIMEOUT)) as connection:
            connection.request(method, f"/v1/{path}", body, headers)
            response = connection.getresponse()
            content = response.read()
        is_json = content and response.getheader("Content-Type", "").startswith("application/json")
        return response.status, json.loads(content) if is_json else content

    def read(self, path, method="GET", body=None):
        """Returns the `data` or `auth` of a request that must succeed."""
        status, reply = self.send(method, path, body)
        assert status in (200, 204), f"{method} {self.url}/v1/{path} failed with {status}: {reply}"
        return (reply["data"] or reply["auth"]) if isinstance(reply, dict) else reply

    def write(self, path, /, **fields):
        return self.read(path, "POST", fields)

    def environment(self):
        """The variables that point a client to this server. Its home is empty, so it finds no saved token."""
        settings = {"ADDR": self.url, "CACERT": self.ca_file, "TOKEN": self.token, "MAX_RETRIES": 0}
        env = {f"{prefix}_{name}": value for prefix in ("VAULT", "BAO") for name, value in settings.items()}
        return env | {"HOME": self.new_directory(), "NO_PROXY": "127.0.0.1", "REQUESTS_CA_BUNDLE": self.ca_file}

    def run(self, program, *arguments, env=None, **options):
        """Runs `vault`, `sops`, `cosign` or `tofu`."""
        env = self.environment() | (env or {})
        return run(vault_tools.programs() / "bin" / program, *arguments, env=env, **options)

    def new_directory(self):
        return Path(tempfile.mkdtemp(prefix="client-", dir=self.ca_file.parent))


def start_vault(cluster):
    """Starts a Vault that keeps its data in memory and stops with `cluster`. Returns it with its root token."""
    directory = Path(tempfile.mkdtemp(prefix="vault-", dir=cluster.directory))
    vault = Server(f"127.0.0.1:{free_port()}", directory / "vault-ca.pem", secrets.token_hex())
    # Vault also listens on the next port.
    free_port()
    flags = ["-dev-tls", f"-dev-tls-cert-dir={directory}", f"-dev-listen-address={vault.address}"]
    flags += [f"-dev-root-token-id={vault.token}", "-dev-no-store-token"]
    process = cluster.spawn(directory.name, [vault_tools.programs() / "bin/vault", "server", *flags])
    wait_for("Vault", lambda: process.assert_running() or vault.send("GET", "sys/mounts/secret")[0] == 200)
    return vault


def fill(vault, mount):
    """Creates a transit mount with one version of each of `KEYS`."""
    vault.write(f"sys/mounts/{mount}", type="transit")
    for name, parameters in KEYS.items():
        vault.write(f"{mount}/keys/{name}", **parameters)


class LoadBalancer:
    """Passes each TCP connection to the next of its servers. A change of servers affects only new connections."""

    def __init__(self, cluster, *servers):
        self.point_to(*servers)
        balancer = self

        class Handler(socketserver.BaseRequestHandler):
            def handle(self):
                host, port = next(balancer._servers).address.split(":")
                with contextlib.suppress(OSError), socket.create_connection((host, port)) as server:
                    peers = {self.request: server, server: self.request}
                    for each in peers:
                        each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    # Like a real load balancer, it passes on a half-close and still delivers the reply.
                    while server in peers:
                        source = select.select(list(peers), [], [])[0][0]
                        if data := source.recv(1 << 16):
                            peers[source].sendall(data)
                        else:
                            peers.pop(source).shutdown(socket.SHUT_WR)

        listener = socketserver.ThreadingTCPServer(("127.0.0.1", free_port()), Handler)
        listener.daemon_threads = True
        self.address = f"127.0.0.1:{listener.server_address[1]}"
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        cluster.on_exit(listener.server_close)
        cluster.on_exit(listener.shutdown)

    def point_to(self, *servers):
        self._servers = itertools.cycle(servers)
