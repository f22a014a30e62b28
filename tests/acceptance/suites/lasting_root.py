"""SVIDs under a lasting root, with go-spiffe, Envoy and OpenSSL. The `spire` suite includes this class."""

import contextlib
import json
import os
import re
import socket
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from harness import tools
from harness.cluster import SERVER_ID, TRUST_DOMAIN, Cluster, spiffe_id
from harness.hsm import SoftHsm
from harness.lint import lint
from harness.pki import CompanyCa
from harness.process import CommandFailed, free_port, run, step, wait_for
from harness.workload import Workload

ID = spiffe_id("app")
TYPE = "type.googleapis.com/envoy.extensions"
AGENT_SDS = {
    "resource_api_version": "V3",
    "api_config_source": {"api_type": "GRPC", "grpc_services": [{"envoy_grpc": {"cluster_name": "agent"}}]},
}
HOUR = 3600
WAITING = "is waiting for its certificate from the issuer"


class LastingRoot(unittest.TestCase):
    def test_no_call_fails_while_svids_move_between_roots(self):
        with Cluster() as cluster, ThreadPoolExecutor(1) as background:
            self.start(cluster)
            is_done = threading.Event()
            traffic = background.submit(self.keep_calling, is_done)
            try:
                self.move_to_the_company_root()
                self.lose_the_hsm()
                self.renew_the_issuer()
                self.move_to_a_root_of_our_own()
                self.move_back()
            finally:
                is_done.set()
                step(f"{traffic.result()} calls, none of which failed")
            self.taint_an_authority()

    def start(self, cluster):
        self.cluster, self.hsm = cluster, SoftHsm(cluster)
        cluster.form()
        cluster.cli("key", "create", "orders")
        self.files = cluster.directory / "files"
        self.socket = cluster.add_agent("host", [{"directory": self.files, "user": str(os.geteuid())}])
        selector = f"unix:uid:{os.geteuid()}"
        cluster.cli("entry", "create", "app", "--parent", "agents/host", "--selector", selector, "--ttl", "60s")
        cluster.cli("role", "grant", ID, "key-user", "--namespace", "default")
        # Each thread needs a client of its own.
        self.caller, self.prober = (Workload(cluster, name, tools.go_workload(), self.socket) for name in "ab")
        self.server = self.prober.ask("listen", ID)
        self.backend = start_backend(cluster)
        live_envoy = self.start_envoy("live", {"validation_context_sds_secret_config": secret("ROOTCA")})
        # These peers follow the bundle. Those in `fixed` have only a CA file.
        self.live, self.fixed = [("dial", self.server, ID), ("dial", live_envoy, ID)], []

    def move_to_the_company_root(self):
        step("the move to an OpenSSL root, with the issuer's key in SoftHSM")
        cluster = self.cluster
        self.root = CompanyCa(cluster, "/O=Example/CN=Example Root CA")
        self.sign_issuer("create", "--subject", "CN=Example SVID CA,O=Example", "--path-length", 1, key="chancery-1")
        self.assertRaises(CommandFailed, self.prober.ask, "dial-trusting", self.root.certificate, self.server, ID)
        cluster.cli("ca", "bundle", "root", "set", "corp")
        root = self.root.certificate.read_text().strip()
        self.assertEqual(cluster.cli("ca", "bundle", "root", "show").strip(), root)
        self.assertIn(root, cluster.cli("ca", "bundle", "show"))
        self.wait_for_new_svids()
        self.assertIn(root, (self.files / "bundle.pem").read_text())
        self.fixed = self.peers_that_trust("company", self.root.certificate)
        svid = self.copy_svid()
        self.verify(svid, self.root.certificate)
        lint(cluster.write("authority.pem", certificates(svid.read_text())[1]))

    def lose_the_hsm(self):
        step("the HSM is away, and the authorities rotate")
        cluster, node = self.cluster, self.cluster.nodes[0]
        with self.hsm.away():
            cluster.cli("ca", "rotate", "--wait", "4m", timeout=300)
            self.wait_for_new_svids()
            wait_for("the metric", lambda: node.metric("authorities_uncertified") == 3)
            self.assertGreater(node.metric("svid_chain_remaining_seconds"), 80 * HOUR)
            self.assertIn("SVIDs chain to the lasting root only until", self.status())

            step("an authority without a certificate does not take over")
            cluster.cli("ca", "rotate", "--wait", "0s")
            standby = [each for each in cluster.json("ca", "status") if each["state"].endswith("PUBLISHED")]
            self.assertEqual([each["blocked_reason"] for each in standby], 3 * [WAITING])
        wait_for("the issuer to sign again", lambda: node.metric("authorities_uncertified") == 0)

    def renew_the_issuer(self):
        step("the issuer gets a new key under the same root")
        before = certificates(self.copy_svid().read_text())[2]
        self.sign_issuer("renew", key="chancery-2")
        self.cluster.cli("ca", "bundle", "root", "set", "corp")
        self.wait_for_new_svids()
        self.assertNotEqual(certificates(self.copy_svid().read_text())[2], before)

    def move_to_a_root_of_our_own(self):
        step("the peers get a second root, and SVIDs move to it")
        cluster = self.cluster
        cluster.cli("ca", "issuer", "create", "own", "--subject", "CN=Own Root", "--self-signed", "--path-length", 1)
        self.own_root = cluster.write("own.pem", cluster.cli("ca", "issuer", "chain", "own"))
        both = cluster.write("both.pem", self.root.certificate.read_text() + self.own_root.read_text())
        self.fixed = self.peers_that_trust("both", both)
        cluster.cli("ca", "bundle", "root", "set", "own")
        self.wait_for_new_svids()
        self.verify(self.copy_svid(), self.own_root)
        for command in (["renew", "own", "--self-signed"], ["delete", "own", "--force"]):
            self.assertRaisesRegex(CommandFailed, "would reject them", cluster.cli, "ca", "issuer", *command)

    def move_back(self):
        step("SVIDs lose their chain")
        self.fixed = []
        self.cluster.cli("ca", "bundle", "root", "delete")
        self.wait_for_new_svids()
        self.assertEqual(len(certificates(self.copy_svid().read_text())), 1)

    def taint_an_authority(self):
        step("a tainted authority fails with the bundle, and with the root and its CRLs")
        cluster = self.cluster
        cluster.cli("ca", "bundle", "root", "set", "own")
        wait_for("a chain", lambda: len(certificates(self.copy_svid().read_text())) == 2)
        stolen = cluster.write("stolen.pem", self.copy_svid().read_text())
        self.verify(stolen, self.own_root, *self.crl_options())
        cluster.cli("ca", "taint", cluster.authority_of(stolen.read_text()))
        wait_for("a bundle without the root", lambda: "Own Root" not in subjects(self.files / "bundle.pem"))
        bundle = cluster.write("bundle.pem", cluster.cli("ca", "bundle", "show"))
        # The SVID may have expired by now, which must not be the reason.
        self.verify(stolen, self.own_root, "-no_check_time")
        self.assertRaisesRegex(CommandFailed, "unable to get local", self.verify, stolen, bundle, "-no_check_time")
        options = ["-no_check_time", *self.crl_options()]
        self.assertRaisesRegex(CommandFailed, "get certificate CRL", self.verify, stolen, self.own_root, *options)
        authority = cluster.write("stolen-authority.pem", certificates(stolen.read_text())[1])
        self.assertRaisesRegex(CommandFailed, "revoked", self.verify, authority, self.own_root, *options)
        self.verify(self.copy_svid(), self.own_root, *self.crl_options())
        self.assertIn("the bundle omits the lasting root", self.status())

    def keep_calling(self, is_done):
        """Calls every peer and every node on new connections, without retries. Returns the number of calls."""
        count = 0
        while not is_done.wait(0.2):
            for call in self.live + self.fixed:
                self.assertEqual(self.caller.ask(*call), "hello")
                count += 1
            for node in self.cluster.nodes:
                self.caller.ask("encrypt", node.address, SERVER_ID, "namespaces/default/keys/orders", "aGk=")
                count += 1
        return count

    def peers_that_trust(self, name, ca_file):
        """Returns the calls in which Envoy and go-spiffe verify their peer with only `ca_file`."""
        envoy = self.start_envoy(name, {"validation_context": spiffe_validator(ca_file)})
        return [("dial-trusting", ca_file, address, ID) for address in (self.server, envoy)]

    def start_envoy(self, name, trust):
        """Starts an Envoy that requires an SVID, and returns its address."""
        port = free_port()
        tls = {"tls_certificate_sds_secret_configs": [secret("default")]} | trust
        config = self.cluster.write(f"{name}.json", json.dumps(envoy_config(port, tls, self.socket, self.backend)))
        flags = ["--disable-hot-restart", "--concurrency", "1", "--log-level", "warning"]
        envoy = self.cluster.spawn(f"envoy-{name}", [tools.envoy(), *flags, "-c", config])
        address = f"127.0.0.1:{port}"
        wait_for(f"Envoy {name}", lambda: envoy.assert_running() or self.prober.ask("dial", address, ID))
        return address

    def sign_issuer(self, verb, *flags, key):
        """Creates or renews `corp` with a key in the HSM, and has the company's root sign it."""
        csr = self.cluster.directory / f"{key}.csr"
        self.cluster.cli("ca", "issuer", verb, "corp", *flags, "--hsm-key", key, "--out", csr)
        self.cluster.cli("ca", "issuer", "import", "corp", "--file", self.root.sign(csr), self.root.certificate)

    def wait_for_new_svids(self):
        """Waits for two renewals, since one may have been under way. All processes share one SVID."""
        for _ in range(2):
            current = self.prober.certificate()
            wait_for("a renewal", lambda: self.prober.certificate() != current)

    def copy_svid(self):
        return self.cluster.write("svid.pem", (self.files / "svid.pem").read_text())

    def verify(self, svid, ca_file, *options):
        run("openssl", "verify", "-x509_strict", "-trusted", ca_file, "-untrusted", svid, *options, svid)

    def crl_options(self):
        crls = self.cluster.write("crls.pem", self.cluster.cli("ca", "crl", "own"))
        return ["-crl_check_all", "-CRLfile", crls]

    def status(self):
        try:
            return self.cluster.cli("cluster", "status", "-o", "json")
        except CommandFailed as failure:
            return failure.done.stdout


def certificates(pem):
    return re.findall(r"(?s)-----BEGIN CERTIFICATE.*?END CERTIFICATE-----\n", pem)


def subjects(file):
    return run("openssl", "storeutl", "-noout", "-text", "-certs", file)


def secret(name):
    return {"name": name, "sds_config": AGENT_SDS}


def spiffe_validator(ca_file):
    domain = {"name": TRUST_DOMAIN, "trust_bundle": {"filename": str(ca_file)}}
    config = {"@type": f"{TYPE}.transport_sockets.tls.v3.SPIFFECertValidatorConfig", "trust_domains": [domain]}
    return {"custom_validator_config": {"name": "envoy.tls.cert_validator.spiffe", "typed_config": config}}


def envoy_config(port, tls, agent_socket, backend_port):
    """A TCP proxy that terminates mutual TLS."""
    loopback = lambda port: {"socket_address": {"address": "127.0.0.1", "port_value": port}}
    context = {"@type": f"{TYPE}.transport_sockets.tls.v3.DownstreamTlsContext", "common_tls_context": tls}
    proxy = {"@type": f"{TYPE}.filters.network.tcp_proxy.v3.TcpProxy", "stat_prefix": "in", "cluster": "backend"}
    chain = {
        "transport_socket": {"name": "tls", "typed_config": context | {"require_client_certificate": True}},
        "filters": [{"name": "proxy", "typed_config": proxy}],
    }
    http2 = {"@type": f"{TYPE}.upstreams.http.v3.HttpProtocolOptions"}
    http2["explicit_http_config"] = {"http2_protocol_options": {}}
    agent = {"typed_extension_protocol_options": {"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": http2}}

    def upstream(name, address):
        endpoints = [{"lb_endpoints": [{"endpoint": {"address": address}}]}]
        return {"name": name, "load_assignment": {"cluster_name": name, "endpoints": endpoints}}

    clusters = [upstream("agent", {"pipe": {"path": str(agent_socket)}}) | agent]
    clusters.append(upstream("backend", loopback(backend_port)))
    listeners = [{"address": loopback(port), "filter_chains": [chain]}]
    return {"node": {"id": "app", "cluster": "app"}, "static_resources": {"listeners": listeners, "clusters": clusters}}


def start_backend(cluster):
    """Starts a server that sends "hello" on each connection, and returns its port."""
    listener = socket.create_server(("127.0.0.1", 0))
    cluster.on_exit(listener.close)

    def serve():
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection:
                    connection.sendall(b"hello")

    threading.Thread(target=serve, daemon=True).start()
    return listener.getsockname()[1]
