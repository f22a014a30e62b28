"""A deployment to attack: a cluster that enforces its rules, services behind Envoy, and clients with steady traffic."""

import contextlib
import http.client
import http.server
import json
import os
import ssl
import threading
import time
from base64 import b64encode
from collections import namedtuple

from . import tools
from .cluster import Cluster
from .mesh import EXAMPLE, NAMESPACE, HttpBackend, send, shop_id
from .process import TIMEOUT, free_port, run, step, wait_for
from .sinks import Sink, WebhookReceiver

# The host of each service. Another host, `clients`, has the SVIDs of all callers.
SERVICES = {"orders": "east", "billing": "east", "ledger": "east", "search": "west", "ads": "edge"}
KEYS = f"namespaces/{NAMESPACE}/keys"
KEY = "cards"
CANARY = "cards-backup"
PLAINTEXT = b64encode(b"4111 1111 1111 1111").decode()
LEARNING_SECONDS = 60
REFUSALS = (401, 403, 429)
POLICY = """
@id("public-pages")
permit (principal is Workload, action == Action::"HttpRequest", resource) when { context.path like "/public/*" };
"""

Reply = namedtuple("Reply", "status body")


class Shop(contextlib.ExitStack):
    """Call `start` inside the context. The logs are kept if the context ends with an error."""

    def start(self):
        step("start the cluster")
        self.cluster = cluster = self.enter_context(Cluster())
        self.file_sink, self.webhook = Sink(cluster), WebhookReceiver(cluster)
        self.webhook.start()
        cluster.config = self.file_sink.config() + self.webhook.config()
        cluster.form()
        cluster.add_history()
        self.ca_file = cluster.write("ca.pem", cluster.cli("ca", "root"))
        self.admin = self.key_client("operators/root", cluster.directory / "root")
        cluster.cli("namespace", "create", NAMESPACE)
        self.cli("key", "create", KEY)
        self.cli("security", "canary", "create", CANARY)
        self.cli("apply", cluster.write("traffic.cedar", POLICY))
        cluster.cli("security", "settings", "--learning-period", f"{LEARNING_SECONDS}s")
        for rule in cluster.json("security", "rule", "list"):
            if rule.get("steps"):
                self.enforce(rule["name"])

        step("start the agents and the proxies")
        self.sockets = {}
        self.add_host("clients")
        self._start_services()
        self.bystander = self.workload("bystander")
        for service in SERVICES:
            wait_for(service, lambda: self.bystander.get(service) == 200, retry_on=(OSError, http.client.HTTPException))
        # Every refusal of the bystander since the start.
        self.bystander_refusals = []
        self._stopped = threading.Event()
        self._threads = []
        self.callback(self._stop_traffic)
        self.keep_calling(self._watch_bystander)

    def cli(self, *arguments, **options):
        """Runs `chancery` in the shop's namespace."""
        return self.cluster.cli(*arguments, "--namespace", NAMESPACE, **options)

    def enforce(self, rule):
        self.cluster.cli("security", "rule", "enforce", rule, "--since", "1m", "--yes")

    def add_host(self, name):
        """Starts an agent for callers."""
        self.sockets[name] = f"unix://{self.cluster.add_agent(name, namespace=NAMESPACE)}"

    def workload(self, name, host="clients"):
        """Registers a workload that may use `KEY` and the services' public pages, and returns its client."""
        self._create_entry(name, host, "--hint", name)
        self.cli("role", "grant", shop_id(name), "key-user", "--key", KEY)
        return self.fetch_svid(name, host)

    def fetch_svid(self, name, host="clients"):
        """Returns a client with the SVID that the agent now has for a workload."""
        directory = self.cluster.directory / f"{name}-svid"
        command = [tools.chancery(), "agent", "svid", "fetch", "--socket", self.sockets[host], "--hint", name]
        wait_for(f"the SVID of {name}", lambda: run(*command, "--out", directory) or True)
        return Client(self, shop_id(name), directory / "svid.pem", directory / "key.pem", directory / "bundle.pem")

    def key_client(self, principal, directory):
        """Returns a client with the enrolled key in an operator's or agent's directory."""
        key, certificate = directory / "operator.key", self.cluster.directory / f"{directory.name}.pem"
        run("openssl", "req", "-x509", "-key", key, "-subj", "/CN=client", "-out", certificate)
        return Client(self, principal, certificate, key)

    def keep_calling(self, call):
        """Calls a function about once a second until the end. It may fail to connect, as during a failover."""

        def repeat():
            while not self._stopped.wait(1):
                with contextlib.suppress(OSError, http.client.HTTPException):
                    call()

        self._threads.append(threading.Thread(target=repeat))
        self._threads[-1].start()

    def findings(self, subject=None):
        """All findings, or those about one subject without `first-use`, which reports every new user of `KEY`."""
        reply = self.admin.call("findings?pageSize=1000")
        if reply.status != 200:
            raise ConnectionError(f"cannot list the findings: {reply}")
        is_chosen = lambda each: not subject or (each["subject"] == subject and each["rule"] != "rules/first-use")
        return list(filter(is_chosen, reply.body.get("findings", [])))

    def follower(self):
        leader, members = self.cluster.leader(), wait_for("every node to be healthy", self.cluster.members)
        return next(node for node in self.cluster.nodes if node is not leader and members[node.id]["voting"])

    def running_node(self):
        return next(node for node in self.cluster.nodes if node.process.child.poll() is None)

    def _start_services(self):
        backend = self.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), HttpBackend))
        # A flood overflows the default backlog of five. Envoy's connection then times out, and it answers 503.
        backend.socket.listen(128)
        threading.Thread(target=backend.serve_forever, daemon=True).start()
        self.callback(backend.shutdown)
        config, hosts = (EXAMPLE / "agent.toml").read_text(), sorted(set(SERVICES.values()))
        sockets = {host: self.cluster.add_agent(host, namespace=NAMESPACE, config=config) for host in hosts}
        self.ports = {service: free_port() for service in SERVICES}
        for service, host in SERVICES.items():
            self._create_entry(service, host, "--mesh", "enforce")
            text = (EXAMPLE / "orders.yaml").read_text()
            for old, new in {
                shop_id("orders"): shop_id(service),
                "/run/chancery/agent.sock": sockets[host],
                "0.0.0.0": "127.0.0.1",
                "inventory.example.org": "127.0.0.1",
                " 8444 }": f" {self.ports[service]} }}",
                " 8080 }": f" {backend.server_address[1]} }}",
                " 9000 }": f" {free_port()} }}",
            }.items():
                text = text.replace(old, str(new))
            flags = ["--disable-hot-restart", "--concurrency", "1", "--log-level", "warning"]
            command = [tools.envoy(), *flags, "-c", self.cluster.write(f"{service}.yaml", text)]
            self.cluster.spawn(f"envoy-{service}", command)

    def _create_entry(self, name, host, *flags):
        self.cli("entry", "create", name, "--parent", f"agents/{host}", "--selector", f"unix:uid:{os.getuid()}", *flags)

    def _watch_bystander(self):
        statuses = self.bystander.statuses()
        if any(status in REFUSALS for status in statuses.values()):
            self.bystander_refusals.append((time.strftime("%H:%M:%S"), statuses))

    def _stop_traffic(self):
        self._stopped.set()
        for thread in self._threads:
            thread.join()


class Client:
    """Calls the JSON API and the services with one certificate, on a new connection each time."""

    def __init__(self, shop, principal, certificate, key, bundle=None):
        self.principal = principal
        self.certificate = certificate
        self._shop = shop
        self._api_tls = ssl.create_default_context(cafile=shop.ca_file)
        self._api_tls.load_cert_chain(certificate, key)
        if bundle:
            self._mesh_tls = ssl.create_default_context(cafile=bundle)
            self._mesh_tls.check_hostname = False
            self._mesh_tls.load_cert_chain(certificate, key)

    def call(self, path, body=None, node=None, source="127.0.0.1"):
        """Sends a GET, or a POST if there is a body, from the address `source`."""
        with contextlib.closing(self.connect_to_api(node, source)) as connection:
            return call_api(connection, path, body)

    def connect_to_api(self, node=None, source="127.0.0.1"):
        options = {"context": self._api_tls, "timeout": TIMEOUT, "source_address": (source, 0)}
        return http.client.HTTPSConnection((node or self._shop.running_node()).address, **options)

    def encrypt(self, key=KEY, **options):
        """Returns the HTTP status of an encryption."""
        return self.call(f"{KEYS}/{key}:encrypt", {"plaintext": PLAINTEXT}, **options).status

    def connect(self, service):
        port = self._shop.ports[service]
        return http.client.HTTPSConnection("127.0.0.1", port, context=self._mesh_tls, timeout=TIMEOUT)

    def get(self, service, path="/public/"):
        """Returns the HTTP status of a request through the service's Envoy."""
        with contextlib.closing(self.connect(service)) as connection:
            return send(connection, "GET", path).status

    def statuses(self):
        """The HTTP status of a permitted call to the API, and to one service on each host."""
        return {"api": self.encrypt()} | {SERVICES[name]: self.get(name) for name in ("orders", "search", "ads")}


def call_api(connection, path, body):
    method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
    connection.request(method, f"/v1/{path}", text, {"Content-Type": "application/json"} if text else {})
    response = connection.getresponse()
    return Reply(response.status, json.load(response))
