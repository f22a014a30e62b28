"""The agent delivers certificates from profiles to unmodified PostgreSQL and Envoy. Part of the `pki` suite."""

import json
import os
import re
import shutil
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

from harness import tools
from harness.cluster import TRUST_DOMAIN
from harness.lint import lint
from harness.pki import SUFFIX, CompanyCa, PkiCase, x509
from harness.postgresql import PostgreSQL
from harness.process import CommandFailed, free_port, run, step, wait_for

WORKLOADS = f"spiffe://{TRUST_DOMAIN}/ns/pay"
# This workload logs in with its SVID, whose common name is its DNS name.
SVID_USER = f"reports.{SUFFIX}"


class Delivery(PkiCase):
    """PostgreSQL and its clients trust only the company's root, in a file that never changes."""

    @classmethod
    def prepare(cls):
        cluster = cls.cluster
        cluster.form()
        cluster.cli("namespace", "create", "pay", "--dns-suffix", SUFFIX)
        cls.root = CompanyCa(cluster, "/O=Example/CN=Example Root CA")
        cls.ca_file = cluster.write("ca.pem", cls.root.certificate.read_text())
        cls.ca_file.chmod(0o644)
        certificate = cls.root.sign(cls.create_issuer("corp", "--path-length", "1"))
        cls.pki("issuer", "import", "corp", "--file", certificate, cls.root.certificate)
        cluster.cli("ca", "bundle", "root", "set", "corp")
        cls.pki("issuer", "create", "lab", "--subject", "CN=Lab Root,O=Example", "--self-signed")
        own_name = ["--usage", "client", "--caller", WORKLOADS + "/{service}", "--common-name", "{service}"]
        cls.pki("profile", "create", "db", "--issuer", "corp", *own_name)
        cls.pki("profile", "create", "lab", "--issuer", "lab", *own_name, "--skip-inventory", "--ttl", "1d")
        server = ["--issuer", "corp", "--dns-suffix", SUFFIX, "--ttl", "5m"]
        cls.pki("profile", "create", "server", *server)
        fixed_name = ["--caller", f"{WORKLOADS}/postgresql", "--dns-pattern", f"db.{SUFFIX}"]
        cls.pki("profile", "create", "db-server", *server, *fixed_name)

        cls.database = PostgreSQL(cluster, f"db.{SUFFIX}")
        programs = [cls.database.delivery(f"{WORKLOADS}/postgresql") | {"profile": "db-server"}]
        clients = [("billing", "db"), ("billing", "lab"), ("orders", "db"), ("guest", "db"), ("reports", "")]
        for name, profile in clients:
            table = {"directory": cls.files(name, profile), "user": f"{os.geteuid()}:{os.getegid()}"}
            programs.append(table | {"spiffe_id": f"{WORKLOADS}/{name}"} | ({"profile": profile} if profile else {}))
        cls.socket = cluster.add_agent("host", files=programs, namespace="pay")
        for name, uid, *flags in [
            ("billing", os.geteuid()),
            ("orders", os.geteuid()),
            ("guest", os.geteuid()),
            ("reports", os.geteuid(), "--dns", SVID_USER),
            ("web", os.geteuid(), "--dns", f"web.{SUFFIX}"),
            ("postgresql", cls.database.uid),
        ]:
            if name not in ("guest", "reports"):
                cluster.cli("role", "grant", f"{WORKLOADS}/{name}", "certificate-requester", "--namespace", "pay")
            # Authorities rotate, and certificates are checked, at the pace of the SVIDs.
            flags += ["--parent", "agents/host", "--selector", f"unix:uid:{uid}", "--ttl", "60s"]
            cluster.cli("entry", "create", name, "--namespace", "pay", *flags)
        cls.database.start("billing", "orders", SVID_USER, ca_file=cls.ca_file)
        for files in (cls.files("billing"), cls.files("billing", "lab"), cls.files("orders"), cls.files("reports", "")):
            wait_for(f"the files in {files}", (files / "bundle.pem").exists)

    @classmethod
    def files(cls, workload, profile="db"):
        return cls.cluster.directory / f"{workload}-{profile or 'svid'}"

    def test_postgresql_admits_each_workload_as_itself_across_rotations_and_a_renewal(self):
        chain, svid = self.files("billing") / "fullchain.pem", self.files("reports", "") / "svid.pem"
        self.assertEqual(x509(chain, "-subject", "-nameopt", "RFC2253"), "subject=CN=billing")
        self.assertEqual((self.files("billing") / "bundle.pem").read_text(), self.ca_file.read_text())
        self.check_logins()
        self.check_refusals()
        first, first_of_server = chain.read_text(), self.database.certificate()

        for number in (1, 2, 3):
            step(f"authority rotation {number}")
            old = issuer_key(svid.read_text())
            with ThreadPoolExecutor() as background:
                rotation = background.submit(self.cluster.cli, "ca", "rotate", "--wait", "4m", timeout=300)
                self.log_in_until("the rotation", rotation.done)
                rotation.result()
            self.log_in_until("an SVID from a new authority", lambda: issuer_key(svid.read_text()) != old)
        self.log_in_until("the server's scheduled renewal", lambda: self.database.certificate() != first_of_server)
        self.assertEqual(chain.read_text(), first, "a certificate that is not due should be kept")

        step("issuer renewal")
        csr = self.cluster.directory / "renewed.csr"
        self.pki("issuer", "renew", "corp", "--out", csr)
        renewed = self.root.sign(csr)
        self.pki("issuer", "import", "corp", "--file", renewed, self.root.certificate)
        key = x509(renewed, "-ext", "subjectKeyIdentifier").split()[-1]
        self.log_in_until("the client's new certificate", lambda: issuer_key(chain.read_text()) == key)
        self.log_in_until("the server's new certificate", lambda: issuer_key(self.database.certificate()) == key)
        self.log_in_until("an SVID under the new version", lambda: renewed.read_text() in svid.read_text())
        self.check_refusals()
        self.assertEqual((self.files("billing") / "bundle.pem").read_text(), self.ca_file.read_text())
        lint(chain, self.database.files / "fullchain.pem")

    def test_the_workload_is_the_caller(self):
        self.assertTrue(self.inventory("billing"))
        log = self.cluster.agents["host"].log
        refusal = re.compile(r"entries/guest.*the cluster refused the request")
        wait_for("the refusal of a workload without the role", lambda: refusal.search(log.read_text()))
        self.assertEqual((list(self.files("guest").iterdir()), self.inventory("guest")), ([], []))

    def test_a_certificate_is_replaced_only_for_a_reason(self):
        cluster, chain = self.cluster, self.files("orders") / "fullchain.pem"
        step("a restart requests nothing")
        before, agent = chain.read_text(), cluster.agents["host"]
        count = len(self.inventory("orders"))
        agent.stop()
        chain.unlink()
        cluster.agents["host"] = cluster.spawn("host", agent.child.args)
        self.assertEqual(wait_for("the file", chain.read_text), before)
        self.assertEqual(len(self.inventory("orders")), count)

        identity = ["orders", "--namespace", "pay", "--reason", "test"]
        step("the certificate is revoked")
        self.pki("certificate", "revoke", "--file", chain)
        before = wait_for("a new certificate", lambda: chain.read_text() != before and chain.read_text())
        step("its identity is revoked")
        cluster.cli("security", "identity", "revoke", *identity)
        wait_for("a new certificate", lambda: chain.read_text() != before)
        self.assertEqual(len(self.inventory("orders")), count + 2)

        step("its identity is quarantined, and released")
        cluster.cli("security", "identity", "quarantine", *identity)
        wait_for("the files to be removed", lambda: not list(chain.parent.iterdir()))
        cluster.cli("security", "identity", "release", "orders", "--namespace", "pay")
        wait_for("a login", lambda: self.log_in(chain.parent, "orders") == "orders")

    def test_a_new_root_is_delivered_before_a_certificate_under_it(self):
        chain, bundle = (self.files("billing", "lab") / name for name in ("fullchain.pem", "bundle.pem"))
        before, old_root = chain.read_text(), bundle.read_text()
        self.pki("issuer", "renew", "lab", "--self-signed")
        roots = old_root + self.cluster.cli("ca", "issuer", "chain", "lab")
        wait_for("both roots", lambda: bundle.read_text() == roots)
        self.assertEqual(chain.read_text(), before)

    def test_envoy_gets_its_certificate_and_roots_by_sds(self):
        port = free_port()
        config = envoy_config(port, self.socket, f"{WORKLOADS}/web#server", "ROOTCA#db")
        flags = ["--disable-hot-restart", "--concurrency", "1", "--log-level", "warning"]
        envoy = self.cluster.spawn("envoy", [tools.envoy(), *flags, "-c", self.cluster.write("envoy.json", config)])
        self.addCleanup(envoy.stop)
        served = lambda: ask_envoy(port, self.ca_file, self.files("billing") / "identity.pem")
        first = wait_for("Envoy's certificate", served)
        self.assertIn(first.lower(), [row["serial"] for row in self.inventory("web")])
        # TLS 1.3 verifies the client after the client's handshake has ended, so Envoy's alert could be lost.
        other_root, tls_1_2 = self.files("billing", "lab") / "identity.pem", ssl.TLSVersion.TLSv1_2
        self.assertRaisesRegex(ssl.SSLError, "UNKNOWN_CA", ask_envoy, port, self.ca_file, other_root, tls_1_2)
        self.pki("certificate", "revoke", first)
        # The scheduled renewal is more than two minutes away.
        wait_for("Envoy's next certificate", lambda: served() != first, timeout=90, retry_on=())

    def test_a_ban_revokes_only_the_certificates_of_that_host(self):
        cluster, files = self.cluster, self.files("lost")
        table = {"directory": files, "user": f"{os.geteuid()}:{os.getegid()}", "profile": "db"}
        cluster.add_agent("lost", files=[table], namespace="pay")
        cluster.cli("role", "grant", f"{WORKLOADS}/lost", "certificate-requester", "--namespace", "pay")
        selector = f"unix:uid:{os.geteuid()}"
        # A longer TTL would delay the authority rotations of the other tests.
        flags = ["--parent", "agents/lost", "--selector", selector, "--ttl", "60s"]
        cluster.cli("entry", "create", "lost", "--namespace", "pay", *flags)
        wait_for("the certificate", (files / "fullchain.pem").exists)
        cluster.cli("agent", "ban", "lost")
        states = lambda workload: {row["state"] for row in self.inventory(workload)}
        self.assertEqual(states("lost"), {"CERTIFICATE_STATE_REVOKED"})
        self.assertEqual(states("billing"), {"CERTIFICATE_STATE_VALID"})

    def inventory(self, workload):
        return [row for row in self.pki("certificate", "list") if row["requester"] == f"{WORKLOADS}/{workload}"]

    def log_in(self, files, user):
        # libpq opens the file twice, so a renewal in between would fail the login.
        identity = shutil.copy(files / "identity.pem", self.cluster.directory / "login.pem")
        return self.database.query("SELECT current_user", user, identity, self.ca_file)

    def check_logins(self):
        for files, user in [(self.files("billing"), "billing"), (self.files("reports", ""), SVID_USER)]:
            self.assertEqual(self.log_in(files, user), user)

    def check_refusals(self):
        others = [(self.files("billing"), user) for user in ("orders", "postgres", SVID_USER)]
        for files, user in [*others, (self.files("reports", ""), "billing")]:
            self.assertRaisesRegex(CommandFailed, "certificate authentication failed", self.log_in, files, user)
        self.assertRaisesRegex(CommandFailed, "unknown ca", self.log_in, self.files("billing", "lab"), "billing")

    def log_in_until(self, what, condition):
        """No login may fail until the condition holds, nor just afterwards."""
        wait_for(what, lambda: self.check_logins() or condition(), timeout=300, retry_on=())
        self.check_logins()


def issuer_key(certificate):
    """The authority key identifier of the first certificate in a PEM text."""
    return run("openssl", "x509", "-noout", "-ext", "authorityKeyIdentifier", input=certificate).split()[-1]


def ask_envoy(port, ca_file, identity, version=ssl.TLSVersion.MAXIMUM_SUPPORTED):
    """Exchanges a message over mutual TLS, and returns the serial number of the server's certificate."""
    context = ssl.create_default_context(cafile=ca_file)
    context.maximum_version = version
    context.load_cert_chain(identity)
    with socket.create_connection(("127.0.0.1", port), timeout=30) as connection:
        with context.wrap_socket(connection, server_hostname=f"web.{SUFFIX}") as tls:
            tls.sendall(b"hello")
            assert tls.recv(5) == b"hello"
            return tls.getpeercert()["serialNumber"]


def envoy_config(port, agent_socket, certificate, roots):
    """An echo server that requires a client certificate, with the names of its two SDS secrets."""
    typed = lambda kind, **fields: {"@type": f"type.googleapis.com/envoy.extensions.{kind}", **fields}
    source = {"api_type": "GRPC", "grpc_services": [{"envoy_grpc": {"cluster_name": "agent"}}]}
    secret = lambda name: {"name": name, "sds_config": {"api_config_source": source}}
    secrets = {"tls_certificate_sds_secret_configs": [secret(certificate)]}
    secrets["validation_context_sds_secret_config"] = secret(roots)
    tls = typed("transport_sockets.tls.v3.DownstreamTlsContext", require_client_certificate=True)
    chain = {"transport_socket": {"name": "tls", "typed_config": tls | {"common_tls_context": secrets}}}
    chain["filters"] = [{"name": "echo", "typed_config": typed("filters.network.echo.v3.Echo")}]
    listener = {"address": {"socket_address": {"address": "127.0.0.1", "port_value": port}}, "filter_chains": [chain]}
    endpoints = [{"lb_endpoints": [{"endpoint": {"address": {"pipe": {"path": str(agent_socket)}}}}]}]
    agent = {"name": "agent", "http2_protocol_options": {}}
    agent["load_assignment"] = {"cluster_name": "agent", "endpoints": endpoints}
    resources = {"listeners": [listener], "clusters": [agent]}
    return json.dumps({"node": {"id": "envoy", "cluster": "test"}, "static_resources": resources})
