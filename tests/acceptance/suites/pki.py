"""Certificate issuers under a company's root, checked with OpenSSL, nginx, pkilint, Go and Java. Also ACME and SPIRE.

docs/operate/pki.md describes the same behavior for users.
"""

import itertools
import os
import shutil
import ssl
import time

from harness import tools
from harness.cluster import DAY, SERVER_ID, spiffe_id
from harness.curl import Curl
from harness.pki import CA, SUFFIX, CompanyCa, PkiCase, make_csr, validity, x509
from harness.process import CommandFailed, run, step, wait_for
from suites.acme import AcmeClients, AcmeFailover, AcmeRefusals  # noqa: F401 (unittest runs imported classes)
from suites.issuer_keys import HsmKeys, MlDsa  # noqa: F401
from suites.pki_delivery import Delivery  # noqa: F401
from suites.pki_guide import Guide, PostgreSQLGuide  # noqa: F401
from suites.pki_names import Names  # noqa: F401
from suites.revocation import Revocation  # noqa: F401
from suites.spire import SpireImport  # noqa: F401
from suites.subordinate_cas import SubordinateCas  # noqa: F401


class Chains(PkiCase):
    def test_a_rejected_chain_changes_nothing(self):
        csr = self.create_issuer("strict")
        self.pki("profile", "create", "strict", "--issuer", "strict", "--dns-suffix", SUFFIX)
        step("while the issuer is pending")
        self.check_rejections("strict", csr)
        self.assert_refused("chain", self.issue, "strict")
        self.pki("issuer", "import", "strict", "--file", self.root.sign(csr), self.root.certificate)

        step("while it is being renewed")
        self.pki("issuer", "renew", "strict", "--out", csr)
        self.check_rejections("strict", csr)
        self.verify(self.issue("strict"), "strict")

    def check_rejections(self, issuer, csr):
        cluster, root = self.cluster, self.root
        last = CompanyCa(cluster, "/CN=Last CA", root, CA.replace("CA:TRUE", "CA:TRUE, pathlen:0"))
        expired = CompanyCa(cluster, "/CN=Expired CA", root, days=(-20, -1))
        foreign = CompanyCa(cluster, "/CN=Foreign CA", root, CA + "nameConstraints = permitted;DNS:example.net")
        namesake = CompanyCa(cluster, "/O=Example/CN=Example Root CA")
        good, damaged = root.sign(csr), cluster.directory / "damaged.der"
        der = ssl.PEM_cert_to_DER_cert(good.read_text())
        damaged.write_bytes(der[:-1] + bytes([der[-1] ^ 1]))
        signed_by_root = [
            ("for this issuer's key", root.sign(make_csr(cluster, subject=f"/O=Example/CN={issuer}"))),
            ("signature of .* does not match", damaged),
            ("weak or unsupported signature", root.sign(csr, CA, "-md", "sha1")),
            ("expired at", root.sign(csr, days=(-20, -1))),
            ("is not valid until", root.sign(csr, days=(1, 20))),
            ("is not a CA certificate", root.sign(csr, CA.replace("TRUE", "FALSE"))),
            ("lacks the key usage keyCertSign", root.sign(csr, CA.replace(" keyCertSign,", ""))),
            ("lacks the key usage cRLSign", root.sign(csr, CA.replace(", cRLSign", ""))),
            ("unknown critical extension", root.sign(csr, CA + "1.2.3.4 = critical, ASN1:NULL")),
            ("neither serverAuth nor clientAuth", root.sign(csr, CA + "extendedKeyUsage = codeSigning")),
            ("does not allow server certificates", root.sign(csr, CA + "extendedKeyUsage = clientAuth")),
            (f"do not allow `{SUFFIX}`", root.sign(csr, CA + "nameConstraints = permitted;DNS:example.net")),
            (f"do not allow `{SUFFIX}`", root.sign(csr, CA + "nameConstraints = excluded;DNS:example.org")),
        ]
        cases = [(reason, [certificate, root.certificate]) for reason, certificate in signed_by_root] + [
            ("Example Root CA.* is missing", [good]),
            ("Example Root CA.* is missing", [good, namesake.certificate]),
            ("Last CA.* is missing", [last.sign(csr), root.certificate]),
            ("Last CA` has path length 0", [last.sign(csr), *last.chain]),
            ("Expired CA` expired at", [expired.sign(csr), *expired.chain]),
            (f"Foreign CA` do not allow `{SUFFIX}`", [foreign.sign(csr), *foreign.chain]),
        ]
        before = self.pki("issuer", "describe", issuer)
        for reason, files in cases:
            with self.subTest(reason):
                self.assert_refused(reason, self.pki, "issuer", "import", issuer, "--file", *files)
        self.pki("issuer", "import", issuer, "--file", good, root.certificate, "--dry-run")
        self.assertEqual(self.pki("issuer", "describe", issuer), before)

    def test_name_constraints_of_the_whole_chain_apply(self):
        permitted = f"nameConstraints = critical, permitted;DNS:{SUFFIX}, permitted;IP:10.1.0.0/255.255.0.0"
        excluded = f"nameConstraints = critical, excluded;DNS:hr.{SUFFIX}, excluded;IP:10.1.9.0/255.255.255.0"
        policy = CompanyCa(self.cluster, "/O=Example/CN=Policy CA", self.root, CA + excluded)
        chain = [self.root.certificate, policy.sign(self.create_issuer("narrow"), CA + permitted), policy.certificate]
        bundle = self.cluster.directory / "narrow.p7b"
        files = [part for path in chain for part in ("-certfile", path)]
        run("openssl", "crl2pkcs7", "-nocrl", *files, "-outform", "DER", "-out", bundle)
        self.pki("issuer", "import", "narrow", "--file", bundle)

        self.cluster.cli("namespace", "update", "pay", "--dns-suffix", "pay.example.net")
        create = ["profile", "create", "narrow", "--issuer", "narrow"]
        for names in (["--dns-suffix", "pay.example.net"], ["--ip-range", "10.2.0.0/16"]):
            self.assert_refused("name constraints", self.pki, *create, *names)
        self.pki(*create, "--dns-suffix", SUFFIX, "--allow-wildcards", "--ip-range", "10.1.0.0/16")
        names = [["--dns", f"{label}.{SUFFIX}"] for label in ("hr", "db.hr", "*.hr", "*")] + [["--ip", "10.1.9.1"]]
        for name in names:
            with self.subTest(name):
                self.assert_refused("name constraints of .*Policy CA", self.issue, "narrow", *name)
        allowed = self.issue("narrow", "--dns", f"xhr.{SUFFIX}", "--dns", f"*.db.{SUFFIX}", "--ip", "10.1.8.1")
        self.verify(allowed, "narrow")

    def test_renewal_overlaps_with_the_old_version(self):
        csr = self.create_issuer("aging")
        short = self.root.sign(csr, days=(-1, 20))
        self.activate("aging", short)

        step("the issuer warns, and no certificate outlives it")
        self.assert_due("aging", True)
        kept, revoked = self.issue("aging"), self.issue("aging")
        self.assertEqual(validity(kept)[1], validity(short)[1])
        self.assert_refused("cannot outlive", self.issue, "aging", "--ttl", "30d")

        step("the old version signs until the new chain is imported")
        self.pki("issuer", "renew", "aging", "--key-type", "rsa-2048", "--out", csr)
        meanwhile = self.issue("aging")
        self.assertEqual(meanwhile.with_name("chain.pem").read_text(), short.read_text())
        renewed = self.root.sign(csr, days=(-1, 200))
        issuer = self.pki("issuer", "import", "aging", "--file", renewed, self.root.certificate)
        states = [version["state"].removeprefix("CERTIFICATE_ISSUER_VERSION_STATE_") for version in issuer["versions"]]
        self.assertEqual(states, ["RETIRED", "ACTIVE"])
        self.assert_due("aging", False)
        new = self.issue("aging")
        self.assertEqual(new.with_name("chain.pem").read_text(), renewed.read_text())
        self.assertAlmostEqual(validity(new)[1], time.time() + 90 * DAY, delta=600)

        step("certificates of the old version still verify, and can be revoked")
        for certificate in (kept, revoked, meanwhile, new):
            self.verify(certificate, "aging")
        self.pki("certificate", "revoke", x509(revoked, "-serial"))
        self.assert_revoked(revoked, "aging")
        self.assert_refused("retired", self.pki, "issuer", "import", "aging", "--file", short, self.root.certificate)

        step("a longer chain for the same key adds no version")
        longer = self.root.sign(self.cluster.write("again.csr", self.cluster.cli("ca", "issuer", "csr", "aging")))
        issuer = self.pki("issuer", "import", "aging", "--file", longer, self.root.certificate)
        self.assertEqual(len(issuer["versions"]), 2)
        for certificate in (kept, new, self.issue("aging", "--ttl", "398d")):
            self.verify(certificate, "aging")

    def assert_due(self, name, expected):
        """Checks every place that reports whether an issuer is due for renewal."""
        (issuer,) = (row for row in self.pki("issuer", "list") if row["name"] == f"certificateIssuers/{name}")
        state = issuer["status"].removeprefix("CERTIFICATE_ISSUER_STATUS_")
        self.assertEqual((state, bool(issuer["warning"])), ("EXPIRING" if expected else "ACTIVE", expected))
        status = wait_for("a healthy cluster", lambda: self.cluster.cli("cluster", "status", "-o", "json"))
        warning = f"certificate issuer `{name}` expires at"
        self.assertEqual(warning in status, expected, status)
        metric = f'expiry_timestamp_seconds{{kind="certificate_issuer",name="{name}"}}'
        for node in self.cluster.nodes:
            wait_for(f"the metric of {node}", lambda: node.metric(metric))


class Boundaries(PkiCase):
    """The profile `wide` allows all that a profile can, under a chain without constraints."""

    @classmethod
    def prepare(cls):
        super().prepare()
        cls.cluster.cli("ca", "root", "set-names", f"kms.nodes.{SUFFIX}", "10.0.0.7")
        cls.cluster.cli("namespace", "update", "pay", "--dns-suffix", "chancery.internal")
        cls.cluster.cli("namespace", "create", "cards", "--dns-suffix", f"cards.teams.{SUFFIX}")
        flags = ["--allow-wildcards", "--dns-suffix", "chancery.internal", "--usage", "server", "--usage", "client"]
        cls.activate("wide", cls.root.sign(cls.create_issuer("wide")), *flags, "--ip-range", "0.0.0.0/0")
        cls.cluster.add_operator("alice", "certificate-admin", "pay")

    def test_a_csr_cannot_obtain_a_ca_certificate_or_a_spiffe_id(self):
        name = f"subjectAltName = DNS:www.{SUFFIX}"
        for reason, *extensions in [
            ("asks for a CA certificate", name, "basicConstraints = critical, CA:TRUE"),
            ("asks for a CA certificate", name, "keyUsage = keyCertSign"),
            ("asks for a CA certificate", name, "keyUsage = cRLSign"),
            ("none of the profile's URIs", f"{name}, URI:{spiffe_id('api')}"),
            ("none of the profile's URIs", f"subjectAltName = URI:{SERVER_ID}"),
            ("use only DNS names", f"{name}, otherName:msUPN;UTF8:admin@example.org"),
            ("invalid DNS name", f"subjectAltName = DNS:{SERVER_ID}"),
        ]:
            csr = make_csr(self.cluster, *extensions)
            replaced = ["wide", "--csr", csr, "--dns", f"db.{SUFFIX}"]
            with self.subTest(extensions=extensions):
                self.assert_refused(reason, self.issue, "wide", "--csr", csr)
                if "CA certificate" in reason:
                    self.assert_refused(reason, self.issue, *replaced)
                else:
                    names = x509(self.issue(*replaced), "-ext", "subjectAltName").splitlines()[1:]
                    self.assertEqual([name.strip() for name in names], [f"DNS:db.{SUFFIX}"])
        self.assert_refused("invalid DNS name", self.issue, "wide", "--dns", SERVER_ID)

        # The subject and the other extensions of a CSR are not copied.
        extras = ["extendedKeyUsage = OCSPSigning, codeSigning", "1.2.3.4 = ASN1:NULL"]
        csr = make_csr(self.cluster, name, *extras, subject=f"/O=admins/CN=kms.nodes.{SUFFIX}")
        text = x509(self.issue("wide", "--csr", csr), "-text")
        self.assertIn("CA:FALSE", text)
        self.assertNotRegex(text, r"admins|kms\.nodes|Signing|Certificate Sign|1\.2\.3\.4")

    def test_names_of_nodes_and_other_namespaces_are_refused(self):
        nodes, teams = f"nodes.{SUFFIX}", f"teams.{SUFFIX}"
        reserved = [f"kms.{nodes}", f"KMS.{nodes}", f"*.{nodes}", "spiffe.chancery.internal", "*.chancery.internal"]
        reserved.append(f"kms.{nodes}.")
        foreign = [f"cards.{teams}", f"db.cards.{teams}", f"*.cards.{teams}", f"*.{teams}"]
        cases = [("is reserved", "DNS", name) for name in reserved]
        cases += [("is reserved", "IP", address) for address in ("10.0.0.7", "::ffff:10.0.0.7")]
        cases += [("not entirely within", "DNS", name) for name in foreign]
        cases += [("none of the profile's", "DNS", name) for name in ("example.org", "*.example.org", f"x{SUFFIX}")]
        cases += [("invalid DNS name", "DNS", name) for name in (f"k*.{nodes}", f"*.*.{SUFFIX}")]
        before = self.pki("certificate", "list")
        for reason, kind, name in cases:
            csr = make_csr(self.cluster, f"subjectAltName = DNS:www.{SUFFIX}, {kind}:{name}")
            for flags in ([f"--{kind.lower()}", name], ["--csr", csr]):
                with self.subTest(name, flag=flags[0]):
                    self.assert_refused(reason, self.issue, "wide", *flags)
        in_subject = make_csr(self.cluster, subject=f"/CN=kms.{nodes}")
        self.assert_refused("is reserved", self.issue, "wide", "--csr", in_subject)
        self.assertEqual(self.pki("certificate", "list"), before)
        neighbors = ["--dns", f"db.{nodes}", "--dns", f"*.web.{teams}", "--ip", "10.0.0.8"]
        self.verify(self.issue("wide", *neighbors, credentials="alice"), "wide")

    def test_a_name_is_lost_when_another_namespace_gets_it(self):
        name = f"db.loans.{SUFFIX}"
        self.issue("wide", "--dns", name)
        self.cluster.cli("namespace", "create", "loans", "--dns-suffix", f"loans.{SUFFIX}")
        self.assert_refused("not entirely within", self.issue, "wide", "--dns", name)

    def test_a_tenant_stays_within_its_namespace(self):
        name, create = f"cards.teams.{SUFFIX}", ["profile", "create", "own", "--issuer", "wide", "--dns-suffix"]
        self.assert_refused("does not own", self.pki, *create, name)
        self.assert_refused("PERMISSION_DENIED", self.pki, *create, SUFFIX, credentials="alice")
        self.pki(*create, name, namespace="cards")
        self.assert_refused("does not allow wildcards", self.issue, "own", "--dns", f"*.{name}", namespace="cards")
        theirs, denied = self.issue("own", "--dns", name, namespace="cards"), "PERMISSION_DENIED|NOT_FOUND"
        self.assert_refused(denied, self.issue, "own", "--dns", name, namespace="cards", credentials="alice")
        for namespace, target in itertools.product(("pay", "cards"), (["--file", theirs], [x509(theirs, "-serial")])):
            revoke = ["certificate", "revoke", *target]
            self.assert_refused(
                f"{denied}|OUTSIDE_NAMESPACE", self.pki, *revoke, namespace=namespace, credentials="alice"
            )
        self.verify(theirs, "wide")

    def test_a_certificate_is_not_an_api_credential(self):
        certificate = self.issue("wide")
        credential = ["--cert", certificate.with_name("fullchain.pem"), "--key", certificate.with_name("key.pem")]
        curl = Curl(self.cluster, self.cluster.leader())
        for node in self.cluster.nodes:
            curl.url = f"https://{node.address}"
            wait_for(f"{node} to accept an enrolled key", lambda: curl("/v1/whoami")[0] == 200)
            self.assertEqual(curl("/v1/whoami", None, *credential, anonymous=True)[0], 401)
        for command in (["ca", "bundle", "show"], ["ca", "root"]):
            trusted = self.cluster.write("trusted.pem", self.cluster.cli(*command))
            trust = ["-partial_chain", "-trusted", trusted, "-untrusted", certificate.with_name("chain.pem")]
            with self.assertRaisesRegex(CommandFailed, "unable to get local issuer certificate"):
                run("openssl", "verify", *trust, certificate)

    def test_svids_need_no_raft_write(self):
        # Nodes write a report every second, so a count of writes proves little. Without a quorum, none can commit.
        cluster, files = self.cluster, self.cluster.directory / "svid"
        survivor, *others = cluster.nodes
        cluster.cli("cluster", "lease", "set", "10m")
        survivor.restart()
        socket = ["--socket", cluster.add_agent("host")]
        selector = f"unix:uid:{os.geteuid()}"
        cluster.cli("entry", "create", "app", "--parent", "agents/host", "--selector", selector, "--ttl", "60s")

        def fetch():
            cluster.cli("agent", "svid", "fetch", *socket, "--out", files)
            return x509(files / "svid.pem", "-serial")

        wait_for("the first SVID", fetch)
        self.pki("profile", "create", "brief", "--issuer", "wide", "--dns-suffix", SUFFIX, "--skip-inventory")
        self.issue("wide", node=survivor)
        for node in others:
            node.process.kill()
            self.addCleanup(node.wait_until_ready)
        for node in others:
            self.addCleanup(node.start)

        step("without a quorum, a stored certificate is unavailable, but SVIDs and those that skip the inventory work")
        with self.assertRaisesRegex(CommandFailed, "exited with 8:"):
            self.issue("wide", "--timeout", "5s", node=survivor)
        index, serial = survivor.metric("raft_applied_index"), wait_for("an SVID", fetch)
        wait_for("a renewed SVID", lambda: fetch() != serial)
        cluster.cli("agent", "svid", "token", *socket, "--audience", "billing")
        self.issue("brief", "--ttl", "1h", node=survivor)
        self.assertEqual(survivor.metric("raft_applied_index"), index)


class Verifiers(PkiCase):
    # Each profile has its flags, and the names and the key of a certificate that stays valid and one that is revoked.
    PROFILES = {
        "server": ([], [(f"DNS:www.{SUFFIX}", "rsa:2048"), (f"DNS:{'a' * 60}.{SUFFIX}, DNS:{SUFFIX}", "P-256")]),
        "client": (["--usage", "client"], [(f"DNS:job.{SUFFIX}", "P-384"), (f"DNS:job.{SUFFIX}", "rsa:3072")]),
        "wildcard": (
            ["--allow-wildcards", "--usage", "server", "--usage", "client", "--ttl", "398d"],
            [(f"DNS:*.{SUFFIX}, DNS:{SUFFIX}", "P-256"), (f"DNS:*.db.{SUFFIX}", "rsa:2048")],
        ),
        "address": (
            ["--ip-range", "10.0.0.0/8", "--ip-range", "fd00::/8"],
            [("IP:10.0.0.1", "P-521"), (f"IP:fd00::1, DNS:db.{SUFFIX}", "P-256")],
        ),
        "ed25519": (["--key-type", "ed25519", "--ttl", "1d"], [(f"DNS:www.{SUFFIX}", "ed25519")] * 2),
    }
    REASONS = "unspecified key-compromise affiliation-changed superseded cessation-of-operation privilege-withdrawn"

    def test_every_profile_key_type_and_crl_is_accepted(self):
        verifiers, url = tools.certificate_verifiers(), ["--url", "http://pki.example.org"]
        # As Active Directory Certificate Services does, this CA replaces the subject with one that repeats `DC`.
        constraints = "nameConstraints = critical, permitted;DNS:example.org"
        policy = CompanyCa(self.cluster, "/DC=org/DC=example/CN=Policy CA", self.root, CA + constraints)
        issuers = ["ecdsa-p256", "ecdsa-p384", "rsa-2048", "rsa-3072", "rsa-4096"]
        for name, ca in zip(issuers, itertools.cycle([policy, self.root])):
            subject = ["-subj", f"/DC=org/DC=example/CN={name} Issuing CA"] if ca is policy else []
            certificate = ca.sign(self.create_issuer(name, "--key-type", name, *url), CA, *subject)
            self.pki("issuer", "import", name, "--file", certificate, *ca.chain)
        for name, *flags in (["ecdsa-root", *url], ["rsa-root", "--key-type", "rsa-2048"]):
            self.pki("issuer", "create", name, "--subject", f"CN={name},O=Example,C=US", "--self-signed", *flags)
            issuers.append(name)

        reasons = itertools.cycle(self.REASONS.split())
        cases = [case for issuer in issuers for case in self.write_cases(issuer, reasons)]
        # Each verifier must also be able to fail.
        swapped = shutil.copytree(cases[0], self.cluster.directory / "swapped")
        shutil.copy(swapped / "revoked.pem", swapped / "valid.pem")
        for name, command in verifiers.items():
            step(f"{name} checks {2 * len(cases)} certificates and their CRLs")
            with self.subTest(name):
                run(*command, int(time.time()), *cases, timeout=900)
                with self.assertRaises(CommandFailed) as caught:
                    run(*command, int(time.time()), swapped)
                self.assertRegex(caught.exception.done.stderr, r"certificate revoked|valid\.pem: .*true")

    def write_cases(self, issuer, reasons):
        """Yields a directory for each profile, with the files that the verifiers read."""
        step(f"issue and revoke under {issuer}")
        chain, empty = self.cluster.cli("ca", "issuer", "chain", issuer), self.cluster.cli("ca", "crl", issuer)
        for profile, (flags, leaves) in self.PROFILES.items():
            name = f"{issuer}-{profile}"
            case = self.cluster.directory / name
            case.mkdir()
            self.pki("profile", "create", name, "--issuer", issuer, "--dns-suffix", SUFFIX, *flags)
            for file, (names, key) in zip(("valid.pem", "revoked.pem"), leaves):
                # No issuer certifies a key again after it was revoked as compromised.
                csr = make_csr(self.cluster, f"subjectAltName = {names}", key=new_key(key))
                shutil.copy(self.issue(name, "--csr", csr), case / file)
            self.pki("certificate", "revoke", "--file", case / "revoked.pem", "--reason", next(reasons))
            (case / "chain.pem").write_text(chain)
            (case / "empty.crl").write_text(empty)
            self.cluster.cli("ca", "crl", issuer, "--out", case / "full.crl")
            yield case


class Recovery(PkiCase):
    @classmethod
    def prepare(cls):
        cls.cluster.config = cls.cluster.backup_config()
        super().prepare()

    def test_issuer_and_revocations_survive_a_root_key_rotation_and_a_restore(self):
        cluster, backup = self.cluster, self.cluster.directory / "cluster.chybackup"
        self.activate("corp", self.root.sign(self.create_issuer("corp")))
        pending = self.create_issuer("next")
        kept, old = self.issue("corp"), self.issue("corp")

        step("rotate the root key, and restart every node once the old one is discarded")
        cluster.cli("seal", "rotate-root-key")
        self.verify(self.issue("corp"), "corp")
        for node in cluster.nodes:
            wait_for(f"{node} to discard it", lambda: "discarded an old root key" in node.process.log.read_text(), 300)
        for node in cluster.nodes:
            node.restart()
        for node in cluster.nodes:
            self.verify(self.issue("corp", node=node), "corp", node)

        step("back up, and then revoke a certificate that is in the backup and one that is not")
        cluster.cli("backup", "create", "--out", backup)
        new, unlisted = self.issue("corp"), self.issue("corp")
        for certificate in (old, new):
            self.pki("certificate", "revoke", "--file", certificate, "--reason", "key-compromise")
        number = self.crl_number()

        step("restore from the backup destination")
        cluster.restore("--force")
        for certificate in (old, new):
            self.assert_revoked(certificate, "corp")
        for certificate in (kept, unlisted, self.issue("corp")):
            self.verify(certificate, "corp")
        self.activate("next", self.root.sign(pending))
        self.verify(self.issue("next"), "next")
        self.pki("certificate", "revoke", x509(unlisted, "-serial"))
        self.assert_revoked(unlisted, "corp")
        self.assertGreater(self.crl_number(), number)

        step("without the backup log, the earlier backup loses the revocations")
        cluster.config = ""
        cluster.restore("--backup", backup)
        self.verify(old, "corp")

        step("a certificate that the backup lacks can be revoked by its file")
        self.assert_refused("NOT_FOUND", self.pki, "certificate", "revoke", x509(unlisted, "-serial"))
        self.pki("certificate", "revoke", "--file", unlisted)
        self.assert_revoked(unlisted, "corp")

    def crl_number(self):
        output = run("openssl", "crl", "-noout", "-crlnumber", input=self.cluster.cli("ca", "crl", "corp"))
        return int(output.split("=")[1], 16)


def new_key(kind):
    """The options of `openssl req` that generate a key such as `P-384`, `rsa:2048` or `ed25519`."""
    return ("-newkey", "ec", "-pkeyopt", f"ec_paramgen_curve:{kind}") if kind.startswith("P-") else ("-newkey", kind)
