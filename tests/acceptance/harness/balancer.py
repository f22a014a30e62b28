"""HAProxy with the configurations of docs/operate/api-tls.md, and clients that do not retry."""

import contextlib
import json
import random
import re
import socket
import subprocess

from . import aws_tools, tools, vault_tools
from .cluster import Cluster, Node
from .process import TIMEOUT, environment, free_port, run, wait_for

GUIDE = tools.REPOSITORY / "docs/operate/api-tls.md"
GRPCIO_VERSION = "1.86.1"
# The ports of the guide, by the names that workloads/restarts/clients.py uses.
PORTS = {"grpc": 7443, "json": 7443, "vault": 8200, "aws": 7449, "pki": 8080}
HEALTH_PORT = 7445


class BalancedCluster(Cluster):
    """A cluster whose nodes have the default drain period, and the same ports on different addresses."""

    def __init__(self):
        super().__init__(vault_api=True, aws_api=True)
        self.drains = True
        self.network = f"127.{random.randrange(1, 255)}.{random.randrange(255)}."
        self.ports = {port: free_port() for port in {*PORTS.values(), HEALTH_PORT}}
        self.balancer_hosts = [f"{self.network}{number}" for number in range(101, 105)]
        self.ca_file = self.directory / "chancery-ca.pem"

    def form(self):
        super().form()
        self.cli("ca", "root", "set-names", "kms.example.org", *self.balancer_hosts)
        self.ca_file.write_text(self.cli("ca", "root"))
        # The balancer's own certificate, for HTTP mode.
        names = ",".join(f"IP:{host}" for host in self.balancer_hosts)
        request = ["-newkey", "rsa:2048", "-nodes", "-subj", "/CN=balancer", "-addext", f"subjectAltName={names}"]
        pem = run(tools.require("openssl"), "req", "-x509", *request, "-keyout", "/dev/stdout")
        self.write("kms.pem", pem)
        self.write("trusted.pem", self.ca_file.read_text() + pem[pem.index("-----BEGIN CERTIFICATE") :])

    def start_haproxy(self, name, mode, remove="$^"):
        """Starts the guide's configuration for `mode`, less the pattern `remove`. Returns the addresses by API."""
        common, tcp, http = re.findall(r"```haproxy\n(.*?)```", GUIDE.read_text(), re.DOTALL)
        text, host = re.sub(remove, "", common + {"tcp": tcp, "http": http}[mode]), self.balancer_hosts.pop()
        addresses = {api: f"{host}:{self.ports[port]}" for api, port in PORTS.items() if f":{port}" in text}
        text = text.replace("192.0.2.10", host).replace("10.0.1.", self.network)
        text = text.replace("/etc/haproxy", str(self.directory))
        text = re.sub(r"(?<=[: ])\d{4}\b", lambda match: str(self.ports[int(match[0])]), text)
        program, env = tools.haproxy()
        haproxy = self.spawn(name, [program, "-db", "-f", self.write(f"{name}.cfg", text)], env=env)
        connect = lambda: socket.create_connection((host, self.ports[PORTS["grpc"]])).close() is None
        wait_for("HAProxy", lambda: haproxy.assert_running() or connect())
        return {"name": name} | addresses

    @contextlib.contextmanager
    def clients(self, *targets):
        """Calls the `targets` during the block. Yields a function that returns each client's calls and failures so far,
        and with `stop=True` first waits for the calls in flight."""
        settings = {
            "ca_file": str(self.directory / "trusted.pem"),
            "token": self.cli("auth", "token", "create", "--ttl", "1h").strip(),
            "aws_keys": json.loads(self.cli("auth", "aws", "credentials")),
            "targets": targets,
        }
        script = [tools.WORKLOADS / "restarts/clients.py", self.write("clients.json", json.dumps(settings))]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen([python(), *script], env=environment({}), **pipes) as process:

            def results(stop=False):
                if stop:
                    return json.loads(process.communicate(timeout=TIMEOUT)[0])
                print(file=process.stdin, flush=True)
                return json.loads(process.stdout.readline())

            try:
                assert process.stdout.readline(), "the clients did not start"
                yield results
            finally:
                process.kill()

    def _new_node(self):
        self._started_nodes += 1
        host = f"{self.network}{self._started_nodes}"
        node, address = Node(self, self._started_nodes, self.directory, host), lambda port: f"{host}:{self.ports[port]}"
        node.address, node.vault, node.aws = (address(PORTS[api]) for api in ("grpc", "vault", "aws"))
        node.health, node.env = address(HEALTH_PORT), {"CHANCERY_PKI_LISTEN": address(PORTS["pki"])}
        self.nodes.append(node)
        return node


def python():
    """A Python that has hvac, boto3 and grpcio."""
    versions = {"hvac": vault_tools.HVAC_VERSION, "boto3": aws_tools.LIBRARIES["boto3"], "grpcio": GRPCIO_VERSION}
    packages = [f"{name}=={version}" for name, version in versions.items()]
    return tools.venv(f"restart-clients-{'-'.join(versions.values())}", *packages) / "bin/python"
