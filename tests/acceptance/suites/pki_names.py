"""Certificates whose names are not under a DNS suffix, by CLI and on Vault's port. Part of the `pki` suite."""

import base64
import json
import os
import tempfile
import time
from pathlib import Path

from harness.cluster import DAY, SERVER_ID, TRUST_DOMAIN
from harness.etcd import Etcd
from harness.lint import lint
from harness.pki import SUFFIX, CompanyCa, PkiCase, make_csr, validity, x509
from harness.process import CommandFailed, step, wait_for
from harness.vault import Server

WORKLOADS = f"spiffe://{TRUST_DOMAIN}/ns/pay"
ISTIO_ID = "spiffe://cluster.local/ns/shop/sa/web"
CLIENT = ["--usage", "client"]
CLIENT_ROLE = {"server_flag": False, "enforce_hostnames": False, "allow_bare_domains": True}

# Each kind has the flags of its profile and of its request, the same for Vault, and its subject and alternative names.
KINDS = {
    "replica": (
        [*CLIENT, "--common-name", "streaming_replica"],
        [],
        CLIENT_ROLE | {"allowed_domains": "streaming_replica"},
        {"common_name": "streaming_replica"},
        "CN=streaming_replica",
    ),
    "user": (
        [*CLIENT, "--usage", "server", "--common-name", "*_rw"],
        ["--common-name", "billing_rw"],
        {"allow_any_name": True, "enforce_hostnames": False},
        {"common_name": "billing_rw"},
        "CN=billing_rw",
    ),
    "kubelet": (
        [*CLIENT, "--common-name", "system:node:*", "--subject", "O=system:nodes"],
        ["--common-name", "system:node:worker-1"],
        CLIENT_ROLE | {"allowed_domains": "system:node:*", "allow_glob_domains": True, "organization": "system:nodes"},
        {"common_name": "system:node:worker-1"},
        "CN=system:node:worker-1,O=system:nodes",
    ),
    "person": (
        [*CLIENT, "--usage", "email", "--email", "*@example.com"],
        ["--common-name", "alice@example.com"],
        CLIENT_ROLE | {"allowed_domains": "alice@example.com", "email_protection_flag": True},
        {"common_name": "alice@example.com"},
        "CN=alice@example.com email:alice@example.com",
    ),
    "istio": (
        [*CLIENT, "--usage", "server", "--uri", "spiffe://cluster.local/*"],
        ["--uri", ISTIO_ID],
        {"allowed_uri_sans": "spiffe://*", "require_cn": False},
        {"uri_sans": ISTIO_ID},
        f"URI:{ISTIO_ID}",
    ),
    "short": (
        ["--short-name", "etcd-*", "--short-name", "localhost", "--ip-range", "127.0.0.1"],
        ["--dns", "etcd-1", "--dns", "localhost", "--ip", "127.0.0.1"],
        {"allowed_domains": "etcd-*", "allow_glob_domains": True},
        {"common_name": "etcd-1", "alt_names": "localhost", "ip_sans": "127.0.0.1"},
        "CN=etcd-1 DNS:etcd-1, DNS:localhost, IP Address:127.0.0.1",
    ),
    "consul": (
        ["--dns-suffix", "consul-server", "--allow-wildcards"],
        ["--dns", "*.consul-server"],
        {"allowed_domains": "consul-server", "allow_subdomains": True},
        {"common_name": "*.consul-server"},
        "CN=*.consul-server DNS:*.consul-server",
    ),
}


def names(certificate):
    """The subject and the alternative names, as OpenSSL prints them."""
    subject = x509(certificate, "-subject", "-nameopt", "RFC2253").removeprefix("subject=")
    alternatives = x509(certificate, "-ext", "subjectAltName").partition("\n")[2]
    return f"{subject} {alternatives.strip()}".strip()


class Names(PkiCase):
    """The namespaces `pay` and `shop` share the issuer `corp`. The nodes listen on loopback."""

    @classmethod
    def prepare(cls):
        cluster = cls.cluster
        cluster.vault_api = True
        cluster.form()
        cluster.cli("namespace", "create", "pay", "--dns-suffix", SUFFIX, "--dns-suffix", "consul-server")
        cluster.cli("namespace", "create", "shop", "--dns-suffix", "shop.example.org")
        cls.root = CompanyCa(cluster, "/O=Example/CN=Example Root CA")
        certificate = cls.root.sign(cls.create_issuer("corp", "--url", "http://pki.example.org"))
        cls.pki("issuer", "import", "corp", "--file", certificate, cls.root.certificate)
        cluster.cli("cluster", "mount", "create", "pki", "--issuer", "corp", "--namespace", "pay")
        ca_file = cluster.write("ca.pem", cluster.cli("ca", "root"))
        token = cluster.cli("auth", "token", "create", "--ttl", "2h")
        cls.vault = Server(cluster.leader().vault, ca_file, token.strip())

    def profile(self, name, *flags, **options):
        self.pki("profile", "create", name, "--issuer", "corp", *flags, **options)

    def request(self, profile, *flags, **options):
        """Like `issue`, without a default name."""
        out = Path(tempfile.mkdtemp(prefix="tls-", dir=self.cluster.directory))
        self.pki("issue", "--profile", profile, *flags, "--out", out, **options)
        return out / "cert.pem"

    def save(self, data):
        """Writes the certificate of a Vault response beside its chain."""
        out = Path(tempfile.mkdtemp(prefix="vault-", dir=self.cluster.directory))
        (out / "chain.pem").write_text(data["issuing_ca"] + "\n")
        (out / "cert.pem").write_text(data["certificate"] + "\n")
        return out / "cert.pem"

    def test_every_kind_of_name(self):
        certificates = []
        for kind, (rules, flags, role, fields, expected) in KINDS.items():
            with self.subTest(kind):
                self.profile(kind, *rules)
                self.vault.write(f"pki/roles/vault-{kind}", key_type="ec", **role)
                issued = [self.request(kind, *flags), self.save(self.vault.write(f"pki/issue/vault-{kind}", **fields))]
                self.assertEqual([names(certificate) for certificate in issued], [expected] * 2)
                certificates += issued

        step("names in a CSR, as cert-manager and kubeadm send them")
        for kind, csr in [
            ("istio", make_csr(self.cluster, f"subjectAltName = critical, URI:{ISTIO_ID}")),
            ("kubelet", make_csr(self.cluster, subject="/O=system:masters/CN=system:node:worker-1")),
        ]:
            signed = self.save(self.vault.write(f"pki/sign/vault-{kind}", csr=csr.read_text()))
            self.assertEqual([names(signed), names(self.request(kind, "--csr", csr))], [KINDS[kind][-1]] * 2)
        for certificate in certificates:
            self.verify(certificate, "corp")
        lint(*certificates)

    def test_usages_backdating_long_lifetimes_and_leases(self):
        name, flags = f"old.{SUFFIX}", ["--key-usage", "digital-signature", "--backdate", "1h", "--max-ttl", "1000d"]
        self.profile("appliance", "--dns-suffix", SUFFIX, *flags)
        role = {"allowed_domains": SUFFIX, "allow_subdomains": True, "key_usage": "DigitalSignature"}
        self.vault.write("pki/roles/leased", **role, not_before_duration="1h", max_ttl="24000h", generate_lease=True)
        status, reply = self.vault.send("POST", "pki/issue/leased", {"common_name": name, "ttl": "17520h"})
        self.assertEqual(status, 200, reply)
        leased = self.save(reply["data"])
        native = self.request("appliance", "--dns", name, "--key-type", "rsa-2048", "--ttl", "730d")
        for certificate in (native, leased):
            self.assertIn("rsaEncryption", x509(certificate, "-text"))
            self.assertEqual(x509(certificate, "-ext", "keyUsage").splitlines()[1].strip(), "Digital Signature")
            for actual, offset in zip(validity(certificate), (-3600, 730 * DAY)):
                self.assertAlmostEqual(actual, time.time() + offset, delta=600)
            self.verify(certificate, "corp")
        self.assertAlmostEqual(reply["lease_duration"], 730 * DAY, delta=600)
        self.vault.run("vault", "lease", "revoke", reply["lease_id"])
        self.assert_revoked(leased, "corp")

        self.profile("code", "--usage", "code-signing", "--common-name", "Example Releases")
        self.profile("ipsec", "--usage-oid", "1.3.6.1.5.5.7.3.17", "--dns-suffix", SUFFIX)
        code, ipsec = self.request("code"), self.request("ipsec", "--dns", name)
        usages = [x509(each, "-ext", "extendedKeyUsage").splitlines()[1].strip() for each in (code, ipsec)]
        self.assertEqual(usages, ["Code Signing", "ipsec Internet Key Exchange"])
        responder = ["--dns-suffix", SUFFIX, "--usage-oid", "1.3.6.1.5.5.7.3.9"]
        self.assert_refused("OCSP signing", self.profile, "responder", *responder)
        lint(native, leased, code, ipsec)

    def test_callers_and_tenants_get_only_their_own_names(self):
        own = [*CLIENT, "--caller", "operators/{name}", "--common-name", "pay-{name}"]
        self.profile("own", *own)
        self.cluster.add_operator("billing", "certificate-requester", "pay")
        self.assertEqual(names(self.request("own", credentials="billing")), "CN=pay-billing")
        other = ["own", "--common-name", "pay-orders"]
        self.assert_refused("is not a name that it lists", self.request, *other, credentials="billing")
        self.assert_refused("each other's names", self.profile, "own", *own, namespace="shop")

        self.profile("any", *CLIENT, "--common-name", "*", "--uri", "spiffe://*", namespace="shop")
        for reason, *flags in [
            ("belongs to another namespace", "--common-name", "pay-billing"),
            ("belongs to another namespace", "--common-name", "PAY-billing"),
            ("OUTSIDE_NAMESPACE", "--common-name", f"db.{SUFFIX}"),
            ("is reserved", "--common-name", "spiffe.chancery.internal"),
            ("OUTSIDE_NAMESPACE", "--uri", f"{WORKLOADS}/billing"),
            ("OUTSIDE_NAMESPACE", "--uri", SERVER_ID),
            ("invalid URI", "--uri", SERVER_ID.upper()),
        ]:
            with self.subTest(flags):
                self.assert_refused(reason, self.request, "any", *flags, namespace="shop")

        step("an ID of the cluster's trust domain is short-lived, and follows its quarantine")
        web = f"spiffe://{TRUST_DOMAIN}/ns/shop/web"
        self.assertLess(validity(self.request("any", "--uri", web, namespace="shop"))[1], time.time() + 28 * 3600 + 60)
        self.cluster.cli("security", "identity", "quarantine", web, "--namespace", "shop")
        self.assert_refused("quarantined", self.request, "any", "--uri", web, namespace="shop")

    def test_the_names_of_a_supplied_certificate_are_reserved(self):
        cluster, name = self.cluster, f"kms.{SUFFIX}"
        csr = make_csr(cluster, subject=f"/CN={name}")
        certificate = self.root.sign(csr, f"subjectAltName = DNS:{name}")
        # Any node signs a certificate that skips the inventory.
        self.profile("brief", "--dns-suffix", SUFFIX, "--skip-inventory", "--ttl", "1h")
        node = next(node for node in cluster.nodes if node.vault != self.vault.address)
        self.request("brief", "--dns", name, node=node)
        node.config = f'[tls]\ncertificate = "{certificate}"\nkey = "{csr.with_name("key.pem")}"\n'
        node.restart()
        self.assert_refused("tls.certificate", self.request, "brief", "--dns", name, node=node)
        self.request("brief", "--dns", f"www.{SUFFIX}", node=node)

    def test_an_entry_chooses_the_lifetime_of_its_jwt_svids(self):
        cluster = self.cluster
        socket = cluster.add_agent("host", namespace="pay")
        selectors = ["--parent", "agents/host", "--selector", f"unix:uid:{os.geteuid()}"]

        def lifetime():
            token = cluster.cli("agent", "svid", "token", "--socket", socket, "--audience", "sts")
            claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
            return claims["exp"] - claims["iat"]

        cluster.cli("entry", "create", "batch", "--namespace", "pay", *selectors, "--jwt-ttl", "2h")
        self.assertEqual(wait_for("a token", lifetime), 7200)
        cluster.cli("entry", "update", "batch", "--namespace", "pay", "--jwt-ttl", "60s")
        wait_for("the agent to drop its cached token", lambda: lifetime() == 60)

    def test_etcd_runs_on_these_certificates(self):
        hosts = ["--short-name", "etcd-*", "--short-name", "localhost", "--ip-range", "127.0.0.1"]
        self.profile("etcd", *CLIENT, "--usage", "server", "--common-name", "etcd:peer", *hosts)
        self.profile("etcd-client", *CLIENT, "--common-name", "root", "--common-name", "reader")
        flags = ["--common-name", "etcd:peer", "--dns", "localhost", "--ip", "127.0.0.1"]
        members = {name: self.request("etcd", *flags, "--dns", name).parent for name in ("etcd-1", "etcd-2", "etcd-3")}
        root, reader = (self.request("etcd-client", "--common-name", name).parent for name in ("root", "reader"))
        check_etcd(self, members, root, reader)
        lint(members["etcd-1"] / "cert.pem", root / "cert.pem")


def check_etcd(case, members, root, reader):
    """The members replicate a write, and take each client's user from its common name."""
    etcd = Etcd(case.cluster, members, case.root.certificate, "etcd:peer")
    etcd.wait_until_healthy(root)
    for command in ("user add root --no-password", "role add root", "user grant-role root root"):
        etcd.ctl(root, "etcd-1", *command.split())
    etcd.ctl(root, "etcd-1", "auth", "enable")
    etcd.ctl(root, "etcd-2", "put", "greeting", "hello")
    (row,) = json.loads(etcd.ctl(root, "etcd-3", "get", "greeting", host="localhost"))["kvs"]
    case.assertEqual(base64.b64decode(row["value"]), b"hello")
    case.assertRaisesRegex(CommandFailed, "permission denied", etcd.ctl, reader, "etcd-3", "get", "greeting")
