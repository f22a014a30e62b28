"""A company's CA that OpenSSL runs, and a base class for tests of certificate issuers."""

import ssl
import tempfile
import time
from pathlib import Path

from .cluster import DAY, ClusterCase
from .process import CommandFailed, run

SUFFIX = "pay.example.org"
CA = "basicConstraints = critical, CA:TRUE\nkeyUsage = critical, digitalSignature, keyCertSign, cRLSign\n"
# Options of `openssl req` that generate a key.
P256 = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256")


class CompanyCa:
    """A root CA, or an intermediate one below `parent`. Its certificate is the file `certificate`."""

    def __init__(self, cluster, subject, parent=None, extensions=CA, key=P256, days=(-30, 3650)):
        self._directory = Path(tempfile.mkdtemp(prefix="ca-", dir=cluster.directory))
        csr = make_csr(cluster, subject=subject, key=key)
        self._key, self._signer = csr.with_name("key.pem"), ["-selfsign"]
        self.certificate = (parent or self).sign(csr, extensions, days=days)
        self._signer = ["-cert", self.certificate]
        # The files of this CA and of those above it.
        self.chain = [self.certificate, *(parent.chain if parent else [])]

    def sign(self, csr, extensions=CA, *options, days=(-1, 1825)):
        """Returns the file of a certificate that is valid between two `days` from now. `options` go to `openssl ca`."""
        work = Path(tempfile.mkdtemp(dir=self._directory))
        (work / "index").touch()
        config = ["[ca]", "default_ca = company", "[company]", "database = index", "serial = serial"]
        config += ["new_certs_dir = .", "default_md = sha256", "policy = any", "[any]", "[extensions]"]
        config += ["subjectKeyIdentifier = hash", "authorityKeyIdentifier = keyid", extensions]
        (work / "config").write_text("\n".join(config) + "\n")
        start, end = (time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + day * DAY)) for day in days)
        command = ["openssl", "ca", "-batch", "-notext", "-preserveDN", "-rand_serial", "-config", "config"]
        command += ["-extensions", "extensions", "-startdate", start, "-enddate", end, "-keyfile", self._key]
        run(*command, *self._signer, "-in", csr, "-out", "cert.pem", *options, cwd=work)
        return work / "cert.pem"


class PkiCase(ClusterCase):
    """Gives each class three voters and a learner with history, the namespace `pay`, and a company's `root`."""

    @classmethod
    def prepare(cls):
        cls.cluster.form()
        cls.cluster.add_history()
        cls.cluster.cli("namespace", "create", "pay", "--dns-suffix", SUFFIX)
        cls.root = CompanyCa(cls.cluster, "/O=Example/CN=Example Root CA", key=("-newkey", "rsa:3072"))

    @classmethod
    def pki(cls, *arguments, namespace="pay", **options):
        """Runs a `ca` command and returns its parsed output."""
        scope = [] if arguments[0] == "issuer" else ["--namespace", namespace]
        return cls.cluster.json("ca", *arguments, *scope, **options)

    @classmethod
    def create_issuer(cls, name, *flags):
        """Creates a pending issuer, and returns the file of its CSR."""
        csr = cls.cluster.directory / f"{name}.csr"
        cls.pki("issuer", "create", name, "--subject", f"CN={name},O=Example", "--out", csr, *flags)
        return csr

    @classmethod
    def activate(cls, name, certificate, *profile_flags):
        """Imports a certificate from `root`, and creates a profile for SUFFIX with the issuer's name."""
        cls.pki("issuer", "import", name, "--file", certificate, cls.root.certificate)
        cls.pki("profile", "create", name, "--issuer", name, "--dns-suffix", SUFFIX, *profile_flags)

    def issue(self, profile, *flags, **options):
        """Requests a certificate, by default for `www` under SUFFIX, and returns the file `cert.pem`."""
        out = Path(tempfile.mkdtemp(prefix="tls-", dir=self.cluster.directory))
        names = [] if {"--dns", "--ip", "--csr"} & set(flags) else ["--dns", f"www.{SUFFIX}"]
        self.pki("issue", "--profile", profile, *names, *flags, "--out", out, **options)
        return out / "cert.pem"

    def verify(self, certificate, issuer, node=None):
        """Verifies a certificate with only the root and the issuer's current CRLs."""
        crls = self.cluster.write("crls.pem", self.cluster.cli("ca", "crl", issuer, node=node))
        trust = ["-trusted", self.root.certificate, "-untrusted", certificate.with_name("chain.pem")]
        run("openssl", "verify", "-x509_strict", *trust, "-crl_check", "-CRLfile", crls, certificate)

    def assert_revoked(self, certificate, issuer):
        for node in self.cluster.nodes:
            self.assertRaisesRegex(CommandFailed, "certificate revoked", self.verify, certificate, issuer, node)

    def assert_refused(self, pattern, function, *arguments, **options):
        """Asserts that a command is refused, and that its error output matches `pattern`."""
        with self.assertRaises(CommandFailed) as caught:
            function(*arguments, **options)
        # Not found, denied, conflict or invalid, as opposed to a usage error or an outage.
        self.assertIn(caught.exception.done.returncode, (3, 4, 5, 6), caught.exception)
        self.assertRegex(caught.exception.done.stderr, pattern)


def make_csr(cluster, *extensions, subject="/", key=P256):
    """Returns the file of a CSR with `extensions` in OpenSSL's syntax. Its key is beside it, in `key.pem`."""
    directory = Path(tempfile.mkdtemp(prefix="csr-", dir=cluster.directory))
    options = [part for extension in extensions for part in ("-addext", extension)]
    options += ["-subj", subject, "-nodes", "-keyout", "key.pem", "-out", "csr.pem"]
    run("openssl", "req", "-new", *key, *options, cwd=directory)
    return directory / "csr.pem"


def x509(certificate, *options):
    """Prints fields of a certificate file."""
    return run("openssl", "x509", "-in", certificate, "-noout", *options).strip()


def validity(certificate):
    """The first and the last second of a certificate's validity, as Unix times."""
    return [ssl.cert_time_to_seconds(line.split("=")[1]) for line in x509(certificate, "-dates").splitlines()]
