"""Unmodified go-spiffe, java-spiffe, grpcurl, OpenSSL and PostgreSQL against a cluster with a history.

docs/start/mtls.md and docs/operate/api-tls.md describe the same setup for users.
"""

import json
import os
import re
import shutil
import unittest
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor

from harness import tools
from harness.cluster import DAY, SERVER_ID, Cluster, spiffe_id
from harness.postgresql import PostgreSQL
from harness.process import CommandFailed, run, step, wait_for
from harness.workload import Workload

NAMESPACE = "namespaces/default"
KEY = f"{NAMESPACE}/keys/orders"
PLAINTEXT = b64encode(b"order 42").decode()
DATABASE_ROLE = "app.example.org"


def setUpModule():
    step("install the clients")
    tools.require("openssl")
    for install in (tools.grpcurl, tools.go_workload, tools.java_workload, tools.postgresql, tools.libfaketime):
        install()


class CaFile(unittest.TestCase):
    """A CA file that was saved once from `ca root` verifies every ready node."""

    def test_verifies_new_and_restarted_nodes(self):
        with Cluster() as cluster:
            cluster.form()
            ca_file = cluster.write("ca.pem", cluster.cli("ca", "root"))
            # Each node is checked as soon as it first reports ready.
            cluster.on_ready = lambda node: verify_node(node, ca_file)
            step("a replacement voter, a learner and a restarted voter")
            cluster.add_history()
            step("a voter that has just joined")
            cluster.add_node()
            for node in cluster.nodes:
                verify_node(node, ca_file)

            step("the SPIFFE bundle does not verify the same certificate")
            bundle = cluster.write("bundle.pem", cluster.cli("ca", "bundle", "show"))
            with self.assertRaisesRegex(CommandFailed, "verify failed"):
                verify_with_openssl(cluster.nodes[0], bundle)
            with self.assertRaisesRegex(CommandFailed, "unknown authority"):
                verify_with_grpcurl(cluster.nodes[0], bundle)

    def test_verifies_every_node_after_400_days(self):
        # libfaketime cannot change the clock of a Go program, so grpcurl takes no part.
        with Cluster(clock_offset=0) as cluster:
            cluster.form()
            ca_file = cluster.write("ca.pem", cluster.cli("ca", "root"))
            cluster.add_history()
            later = tools.faketime_environment(cluster.write("later", "+400d"))
            verify = lambda node: verify_with_openssl(node, ca_file, env=later)
            for node in cluster.nodes:
                verify_with_openssl(node, ca_file)
                with self.assertRaisesRegex(CommandFailed, "expired"):
                    verify(node)

            step("stop the cluster for 400 days")
            for node in cluster.nodes:
                node.process.stop()
            cluster.set_clock_offset(400 * DAY)
            for node in cluster.nodes:
                node.start()
            for node in cluster.nodes:
                wait_for(f"{node} to renew its certificate", lambda: verify(node) or True, timeout=30)
            cluster.on_ready = verify
            for node in cluster.nodes:
                node.wait_until_ready()
            step("restart a voter and the learner")
            cluster.nodes[0].restart()
            cluster.nodes[-1].restart()


class Workloads(unittest.TestCase):
    """Clients that start once keep working while the CAs change."""

    def test_clients_work_across_rotation_and_taint(self):
        with Cluster() as self.cluster:
            self.cluster.form()
            self.ca_file = self.cluster.write("ca.pem", self.cluster.cli("ca", "root"))
            self.cluster.add_history()
            step("start the agent and the clients")
            self.start_clients()
            self.check_clients()
            step("reflection and refusals")
            self.check_reflection()
            self.check_refusals()
            step("ca rotate")
            self.rotate()
            step("ca taint")
            self.taint()

    def start_clients(self):
        cluster = self.cluster
        self.database = PostgreSQL(cluster, "db.example.org")
        self.app_files = cluster.directory / "app-tls"
        app = {"directory": self.app_files, "user": f"{os.geteuid()}:{os.getegid()}", "spiffe_id": spiffe_id("shop")}
        self.socket = cluster.add_agent("host", files=[self.database.delivery(spiffe_id("postgresql")), app])

        cluster.cli("key", "create", "orders")
        cluster.cli("namespace", "update", "default", "--dns-suffix", "example.org")
        go, java = tools.go_workload(), tools.java_workload()
        # Go and Java also match by uid. The default identity is the oldest entry, then the first by name, so their own
        # entries come first in both orders.
        for name, *flags in [
            ("go", "--selector", f"unix:path:{go[0]}"),
            ("java", "--selector", f"unix:path:{java[0]}"),
            ("shop", "--selector", f"unix:uid:{os.geteuid()}", "--dns", DATABASE_ROLE),
            ("postgresql", "--selector", f"unix:uid:{self.database.uid}", "--dns", "db.example.org"),
        ]:
            # A new CA starts to sign one SVID lifetime after it is published, so use the shortest lifetime.
            cluster.cli("entry", "create", name, "--parent", "agents/host", "--ttl", "60s", *flags)
        for name in ("go", "java", "shop"):
            cluster.cli("role", "grant", spiffe_id(name), "key-user", "--namespace", "default")

        self.database.start(DATABASE_ROLE)
        wait_for("the application's files", (self.app_files / "bundle.pem").exists)
        self.go = Workload(cluster, "go", go, self.socket)
        self.java = Workload(cluster, "java", java, self.socket)
        self.pairs = [(self.go, self.java), (self.java, self.go)]
        self.listeners = {server: server.ask("listen", client.id) for client, server in self.pairs}

    def check_clients(self):
        """Uses every client once, on new connections and without retries."""
        for client, server in self.pairs:
            self.assertEqual(client.ask("dial", self.listeners[server], server.id), "hello")
            self.assertEqual(server.ask("validate-jwt", server.id, client.ask("fetch-jwt", server.id)), client.id)
            for node in self.cluster.nodes:
                ciphertext = client.ask("encrypt", node.address, SERVER_ID, KEY, PLAINTEXT)
                self.assertEqual(server.ask("decrypt", node.address, SERVER_ID, NAMESPACE, ciphertext), PLAINTEXT)
        for node in self.cluster.nodes:
            verify_node(node, self.ca_file)
            self.assertIn("ciphertext", self.grpcurl_encrypt(node, KEY))
        self.assertEqual(self.log_in(self.app_files / "identity.pem"), DATABASE_ROLE)

        request = ["-H", "workload.spiffe.io: true", "-d", '{"audience": ["test"]}']
        tokens = json.loads(self.grpcurl_agent(*request, method="SpiffeWorkloadAPI/FetchJWTSVID"))["svids"]
        self.assertEqual(self.go.ask("validate-jwt", "test", tokens[0]["svid"]), spiffe_id("shop"))

    def check_reflection(self):
        self.assertIn("SpiffeWorkloadAPI", self.grpcurl_agent(method="list").split())
        self.assertIn("SERVING", self.grpcurl_agent(method="grpc.health.v1.Health/Check"))
        node = self.cluster.nodes[0]
        services = run(tools.grpcurl(), "-cacert", self.ca_file, node.address, "list").split()
        self.assertLessEqual({"chancery.kms.v1.CryptoService", "grpc.health.v1.Health"}, set(services))
        self.assertNotIn("SpiffeWorkloadAPI", services)
        # grpcurl can print the reason only if reflection describes google.rpc.ErrorInfo.
        with self.assertRaisesRegex(CommandFailed, r'"reason":\s*"KEY_DISABLED"'):
            self.grpcurl_encrypt(node, f"{NAMESPACE}/keys/retired")

    def check_refusals(self):
        """Shows that the checks above can fail."""
        address, other = self.cluster.nodes[0].address, spiffe_id("other")
        for client, server in self.pairs:
            with self.assertRaisesRegex(CommandFailed, re.escape(SERVER_ID)):
                client.ask("encrypt", address, other, KEY, PLAINTEXT)
            with self.assertRaisesRegex(CommandFailed, re.escape(server.id)):
                client.ask("dial", self.listeners[server], other)
            with self.assertRaisesRegex(CommandFailed, "audience"):
                server.ask("validate-jwt", other, client.ask("fetch-jwt", server.id))
        with self.assertRaisesRegex(CommandFailed, "certificate authentication failed"):
            self.log_in(self.app_files / "identity.pem", role="postgres")

    def rotate(self):
        """No call may fail, from the start of the rotation until every SVID is from a new CA."""
        old = {each["id"] for each in self.cluster.json("ca", "status") if each["state"] == "AUTHORITY_STATE_ACTIVE"}
        self.assertLessEqual(self.issuers(), old)
        with ThreadPoolExecutor() as background:
            rotation = background.submit(self.cluster.cli, "ca", "rotate", "--wait", "4m", timeout=300)
            while not rotation.done():
                self.check_clients()
            rotation.result()

        def renewed():
            self.check_clients()
            return self.issuers().isdisjoint(old)

        wait_for("SVIDs from the new CAs", renewed, retry_on=())
        self.check_clients()

    def taint(self):
        """Taints every CA that signed an SVID in use. The clients must recover, and the old SVIDs must stop working."""
        stolen = shutil.copy(self.app_files / "identity.pem", self.cluster.directory / "stolen.pem")
        tainted = self.issuers() | {self.cluster.authority_of(stolen.read_text())}
        self.assertEqual(self.log_in(stolen), DATABASE_ROLE)
        for authority in tainted:
            self.cluster.cli("ca", "taint", authority, "--wait", "4m", timeout=300)
        self.assertTrue(self.issuers().isdisjoint(tainted))
        for node in self.cluster.nodes:
            node.wait_until_ready()
        self.check_clients()

        # "unknown ca" rather than "expired" shows that PostgreSQL has reloaded the bundle.
        def rejected():
            try:
                self.log_in(stolen)
            except CommandFailed as error:
                return "unknown ca" in str(error)

        wait_for("PostgreSQL to reject a certificate from the tainted CA", rejected)
        self.check_clients()

    def issuers(self):
        """The IDs of the CAs that signed the SVIDs now in use."""
        certificates = [self.go.certificate(), self.java.certificate(), self.database.certificate()]
        return {self.cluster.authority_of(one) for one in [*certificates, (self.app_files / "svid.pem").read_text()]}

    def log_in(self, identity, role=DATABASE_ROLE):
        return self.database.query("SELECT current_user", role, identity, self.app_files / "bundle.pem")

    def grpcurl_encrypt(self, node, key):
        identity = self.app_files / "identity.pem"
        tls = ["-cacert", self.ca_file, "-cert", identity, "-key", identity]
        request = json.dumps({"name": key, "plaintext": PLAINTEXT})
        return run(tools.grpcurl(), *tls, "-d", request, node.address, "chancery.kms.v1.CryptoService/Encrypt")

    def grpcurl_agent(self, *flags, method):
        return run(tools.grpcurl(), "-plaintext", "-authority", self.socket, *flags, f"unix://{self.socket}", method)


def verify_node(node, ca_file):
    verify_with_openssl(node, ca_file)
    verify_with_grpcurl(node, ca_file)


def verify_with_openssl(node, ca_file, env=None):
    trust = ["-CAfile", ca_file, "-no-CApath", "-no-CAstore", "-verify_return_error", "-x509_strict"]
    peer = ["-connect", node.address, "-verify_ip", node.address.split(":")[0], "-alpn", "h2"]
    output = run(tools.require("openssl"), "s_client", *trust, *peer, env=env, errors="replace")
    if "Verification: OK" not in output:
        raise CommandFailed(f"OpenSSL did not verify {node}:\n{output}")


def verify_with_grpcurl(node, ca_file):
    output = run(tools.grpcurl(), "-cacert", ca_file, node.address, "grpc.health.v1.Health/Check")
    if json.loads(output) != {"status": "SERVING"}:
        raise CommandFailed(f"{node} is not serving:\n{output}")
