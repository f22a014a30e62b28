"""Issuers whose keys are in an HSM, or are ML-DSA keys. Part of the `pki` suite."""

import re

from harness import tools
from harness.approvals import with_approval
from harness.curl import Curl
from harness.hsm import PIN, SoftHsm
from harness.pki import CA, SUFFIX, CompanyCa, PkiCase, make_csr
from harness.process import CommandFailed, free_port, run, step, wait_for

HOST = f"www.{SUFFIX}"


class HsmKeys(PkiCase):
    @classmethod
    def prepare(cls):
        cls.hsm = SoftHsm(cls.cluster)
        cls.cluster.form()
        cls.cluster.cli("namespace", "create", "pay", "--dns-suffix", SUFFIX)
        cls.root = CompanyCa(cls.cluster, "/O=Example/CN=Example Root CA")
        cls.activate("corp", cls.root.sign(cls.create_issuer("corp", "--hsm-key", "chancery-corp")))
        cls.activate("soft", cls.root.sign(cls.create_issuer("soft")))
        cls.curl = Curl(cls.cluster, cls.cluster.nodes[0])

    def test_keys_sign_but_cannot_be_read(self):
        self.hsm.tool("--keypairgen", "--key-type", "EC:prime256v1", "--label", "chancery-ecdsa-p256", "--id", "01")
        for name in ("ecdsa-p256", "ecdsa-p384", "rsa-2048"):
            step(name)
            label = f"chancery-{name}"
            csr = self.create_issuer(name, "--key-type", name, "--hsm-key", label)
            run("openssl", "req", "-verify", "-in", csr, "-noout")
            self.activate(name, self.root.sign(csr))
            revoked = self.issue(name)
            self.pki("certificate", "revoke", "--file", revoked)
            self.assert_revoked(revoked, name)
            self.verify(self.issue(name), name)
            self.assertIn("sensitive, always sensitive, never extractable", self.keys()[label])

        step("a renewal stays in the HSM, and a deletion destroys nothing")
        self.assert_refused("keeps its keys in the HSM", self.pki, "issuer", "renew", name)
        self.pki("issuer", "renew", name, "--key-type", "ecdsa-p256", "--hsm-key", "chancery-next", "--out", csr)
        issuer = self.pki("issuer", "import", name, "--file", self.root.sign(csr), self.root.certificate)
        self.assertEqual([version["hsm_key"] for version in issuer["versions"]], [label, "chancery-next"])
        self.verify(self.issue(name), name)
        self.pki("issuer", "delete", name, "--force")
        self.assertLessEqual({label, "chancery-next"}, set(self.keys()))

    def test_refused_requests_generate_no_key(self):
        cluster = self.cluster
        self.hsm.tool("--keypairgen", "--key-type", "EC:prime256v1", "--label", "chancery-loose", "--extractable")
        self.hsm.tool("--keypairgen", "--key-type", "EC:secp384r1", "--label", "chancery-large")
        self.hsm.tool("--keypairgen", "--key-type", "EC:prime256v1", "--label", "company-root")
        before = set(self.keys())

        def create(name, label, *flags):
            return self.pki("issuer", "create", name, "--subject=CN=New", "--self-signed", "--hsm-key", label, *flags)

        for reason, *arguments in [
            ("is extractable", "new", "chancery-loose"),
            ("not of the requested key type", "new", "chancery-large"),
            ("must start with `chancery-`", "new", "company-root"),
            ("already uses the HSM key", "new", "chancery-corp"),
            ("the seal's key", "new", "chancery-seal"),
            ("ML-DSA key cannot be in the HSM", "new", "chancery-new", "--key-type", "ml-dsa-65"),
            ("lifetime must be", "new", "chancery-new", "--ttl", "1s"),
            ("already exists", "soft", "chancery-new"),
        ]:
            self.assert_refused(reason, create, *arguments)
        create("new", "chancery-new", "--dry-run")

        step("a request that waits for approval")
        cluster.add_operator("bob", "auditor")
        cluster.cli("role", "grant", "operators/bob", "admin", "--cluster-wide")
        bob = lambda *arguments: cluster.cli(*arguments, credentials="bob")
        cluster.cli("auth", "approval", "set-rules", "--required", 1)
        self.addCleanup(with_approval, lambda: cluster.cli("auth", "approval", "set-rules", "--required", 0), bob)
        self.assertRaisesRegex(CommandFailed, "approval approve", create, "new", "chancery-new")
        self.assertEqual(set(self.keys()), before)
        with_approval(lambda: create("new", "chancery-new"), bob)
        self.assertEqual(set(self.keys()), before | {"chancery-new"})

    def test_only_its_issuers_stop_while_the_token_is_unavailable(self):
        cluster, leader = self.cluster, self.cluster.leader()
        self.verify(certificate := self.issue("corp"), "corp", leader)
        for fault, problem in ((self.hsm.away, "no token has the label"), (self.hsm.hung, "has not answered")):
            step(f"the token is {fault.__name__}")
            with fault():
                self.assert_unavailable(problem)
                self.assertRaisesRegex(CommandFailed, "cannot use the key", cluster.cli, "doctor", *leader.flags())
                self.verify(self.issue("soft"), "soft")
                self.verify(certificate, "corp", leader)
            self.assert_available()

        step("a rejected PIN is not tried again")
        with self.hsm.away():
            self.assert_unavailable("no token has the label")
            self.hsm.pin_file.write_text("000000")
        self.assert_unavailable("rejected the PIN")
        self.hsm.pin_file.write_text(PIN)
        self.assert_available()

        step("only a follower has no token")
        follower = next(node for node in cluster.nodes if node is not cluster.leader())
        with self.hsm.away(follower):
            wait_for("the warning", lambda: re.findall(r"(node-\d) cannot sign", self.status()) == [str(follower)])
            self.issue("corp", node=follower)
        self.assert_available()

    def test_the_cluster_does_not_have_the_key(self):
        """A node that restarts has everything in its data directory, which is not enough to sign."""
        cluster = self.cluster
        self.verify(self.issue("corp"), "corp")
        with self.hsm.away():
            for node in cluster.nodes:
                node.restart()
            self.assert_unavailable("no token has the label")
            self.verify(self.issue("soft"), "soft")
        self.assert_available()

    def keys(self):
        """The access flags of the token's private keys by label. A label must not occur twice."""
        listing = self.hsm.tool("--list-objects", "--type", "privkey")
        found = re.findall(r"(?s)label: +(\S+).*?Access: +([^\n]*)", listing)
        self.assertEqual(len(found), len(dict(found)))
        return dict(found)

    def status(self):
        return self.cluster.cli("cluster", "status")

    def assert_unavailable(self, problem):
        for node in self.cluster.nodes:
            wait_for(problem, lambda: re.search(f"{node} cannot sign with issuer `corp`.*{problem}", self.status()))
            self.assertEqual(node.metric("issuer_hsm_unavailable"), 1)
        request = {"dnsNames": [HOST], "generatedKeyType": "CERTIFICATE_KEY_TYPE_ECDSA"}
        status, body = self.curl("/v1/namespaces/pay/certificateProfiles/corp:issue", request)
        self.assertEqual(status, 503, body)
        self.assertIn("the HSM that holds", str(body))

    def assert_available(self):
        for node in self.cluster.nodes:
            wait_for(f"{node} to reconnect", lambda: node.metric("issuer_hsm_unavailable") == 0)
        self.verify(self.issue("corp"), "corp")


class MlDsa(PkiCase):
    @classmethod
    def prepare(cls):
        version = tools.OPENSSL_VERSION
        cls.openssl = tools.conda(f"openssl-{version}", f"openssl={version}") / "bin/openssl"
        cls.cluster.form()
        cls.cluster.cli("namespace", "create", "pay", "--dns-suffix", SUFFIX)
        cls.root_key, cls.root_file = cls.cluster.directory / "root.key", cls.cluster.directory / "root.pem"
        options = ["-subj", "/CN=Quantum Root", "-addext", "keyUsage = critical, keyCertSign, cRLSign", "-days", 90]
        options += ["-nodes", "-keyout", cls.root_key, "-out", cls.root_file]
        run(cls.openssl, "req", "-x509", "-newkey", "ML-DSA-87", *options)

    def test_openssl_accepts_chains_crls_and_handshakes(self):
        cluster = self.cluster
        for name in ("ml-dsa-44", "ml-dsa-65", "ml-dsa-87"):
            step(f"{name} under an ML-DSA root of OpenSSL")
            issuer = self.sign(self.create_issuer(name, "--key-type", name))
            self.pki("issuer", "import", name, "--file", issuer, self.root_file)
            self.pki("profile", "create", name, "--issuer", name, "--dns-suffix", SUFFIX, "--key-type", "ml-dsa")
            ours, theirs = self.issue(name, "--key-type", name), self.issue(name, "--csr", self.request(name))
            self.check(theirs, name, self.root_file)
            self.assertIn(f"mldsa{name[-2:]}", self.handshake(ours))
            self.pki("certificate", "revoke", "--file", theirs)
            self.assertRaisesRegex(CommandFailed, "certificate revoked", self.check, theirs, name, self.root_file)
            self.check(ours, name, self.root_file)

        step("a self-signed root, whose profile does not allow ML-DSA keys")
        self.pki("issuer", "create", "own", "--subject", "CN=Own Root", "--self-signed", "--key-type", "ml-dsa-65")
        self.pki("profile", "create", "own", "--issuer", "own", "--dns-suffix", SUFFIX)
        root = cluster.write("own.pem", cluster.cli("ca", "issuer", "chain", "own"))
        self.check(self.issue("own", "--csr", make_csr(cluster, f"subjectAltName = DNS:{HOST}")), "own", root)
        self.assert_refused("does not allow this type of key", self.issue, "own", "--key-type", "ml-dsa-44")

    def sign(self, csr):
        extensions = self.cluster.write("ca.ext", CA + "subjectKeyIdentifier = hash\nauthorityKeyIdentifier = keyid\n")
        options = ["-CA", self.root_file, "-CAkey", self.root_key, "-days", 60, "-extfile", extensions]
        return self.cluster.write("issuer.pem", run(self.openssl, "x509", "-req", "-in", csr, *options))

    def request(self, key_type):
        options = ["-nodes", "-keyout", "/dev/null", "-subj", "/", "-addext", f"subjectAltName = DNS:{HOST}"]
        return self.cluster.write("leaf.csr", run(self.openssl, "req", "-new", "-newkey", key_type.upper(), *options))

    def check(self, certificate, issuer, root):
        crls = self.cluster.write("crls.pem", self.cluster.cli("ca", "crl", issuer))
        trust = ["-trusted", root, "-untrusted", certificate.with_name("fullchain.pem")]
        run(self.openssl, "verify", "-x509_strict", *trust, "-crl_check", "-CRLfile", crls, certificate)

    def handshake(self, certificate):
        """Returns the output of a client that trusts only the root."""
        address = f"127.0.0.1:{free_port()}"
        files = ["-cert", certificate, "-key", certificate.with_name("key.pem")]
        files += ["-cert_chain", certificate.with_name("chain.pem")]
        self.cluster.spawn("s_server", [self.openssl, "s_server", "-accept", address, "-www", *files])
        checks = ["-CAfile", self.root_file, "-verify_return_error", "-verify_hostname", HOST]
        return wait_for("the handshake", lambda: run(self.openssl, "s_client", "-connect", address, *checks))
