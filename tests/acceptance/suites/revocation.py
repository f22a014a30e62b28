"""OCSP and CRLs as OpenSSL, nginx and curl use them, also for a CA that moves from Vault. Part of the `pki` suite."""

import base64
import concurrent.futures
import contextlib
import http.client
import json
import os
import re
import tempfile
import threading
import time
import urllib.parse
from pathlib import Path

from harness import tools, vault_tools
from harness.hsm import SoftHsm
from harness.lint import lint
from harness.nginx import start_nginx
from harness.pki import SUFFIX, CompanyCa, PkiCase, x509
from harness.process import TIMEOUT, CommandFailed, free_port, run, step, wait_for
from harness.vault import Server, start_vault

HOST = f"www.{SUFFIX}"
REVOCATIONS = 100_000
UNAUTHORIZED = bytes([0x30, 3, 0x0A, 1, 6])


class Revocation(PkiCase):
    """Each node has a Vault port, a plain HTTP port and SoftHSM. The issuers' URL is the first node's plain port."""

    @classmethod
    def prepare(cls):
        cluster = cls.cluster
        tools.nginx()
        vault_tools.programs()
        cluster.vault_api, cls.hsm = True, SoftHsm(cluster)
        cls.plain = {id: f"127.0.0.1:{free_port()}" for id in (1, 2, 3)}
        hsm_env = cluster.node_env
        cluster.node_env = lambda node: hsm_env(node) | {"CHANCERY_PKI_LISTEN": cls.plain[node.id]}
        cluster.form()
        cluster.cli("namespace", "create", "pay", "--dns-suffix", SUFFIX)
        cls.root, cls.url = CompanyCa(cluster, "/O=Example/CN=Example Root CA"), f"http://{cls.plain[1]}"
        token = cluster.cli("auth", "token", "create", "--ttl", "2h").strip()
        cls.admin = Server(cluster.nodes[0].vault, cluster.write("api.pem", cluster.cli("ca", "root")), token)

    def test_nginx_staples_until_the_certificate_is_revoked(self):
        self.add_issuer("web")
        certificate, port = self.issue("web"), free_port()
        self.assertEqual(x509(certificate, "-ocsp_uri"), f"{self.url}/pki/web/ocsp")
        site = write_site(self.cluster, certificate, self.root.certificate, port)
        nginx = start_nginx(self.cluster, site)
        wait_for("a stapled response", lambda: curl(self.root.certificate, port) == "ok")

        step("nginx staples nothing once it has learned of the revocation")
        self.pki("certificate", "revoke", "--file", certificate, "--reason", "key-compromise")
        nginx.stop()
        nginx = start_nginx(self.cluster, site)

        def is_refused():
            self.assertRaises(CommandFailed, curl, self.root.certificate, port)
            return 'certificate status "revoked"' in nginx.log.read_text()

        wait_for("nginx to fetch the new response", is_refused)
        self.assertRaisesRegex(CommandFailed, "No OCSP response", curl, self.root.certificate, port)

        step("curl reads the revocation from a response that nginx is told to staple")
        response = self.cluster.directory / "revoked.ocsp"
        self.status(certificate, f"{self.url}/pki/web/ocsp", "-respout", response)
        nginx.stop()
        start_nginx(self.cluster, write_site(self.cluster, certificate, self.root.certificate, port, response))

        def names_the_reason():
            with self.assertRaises(CommandFailed) as caught:
                curl(self.root.certificate, port)
            return "revocation reason: keyCompromise" in str(caught.exception)

        wait_for("curl to see the revocation", names_the_reason)

    def test_every_node_and_port_answers_for_every_version(self):
        self.add_issuer("corp", "--key-type", "rsa-2048")
        self.cluster.cli("cluster", "mount", "create", "corp", "--issuer", "corp", "--namespace", "pay")
        self.pki("profile", "create", "brief", "--issuer", "corp", "--dns-suffix", SUFFIX, "--skip-inventory")
        old, csr = self.issue("corp"), self.cluster.directory / "next.csr"
        self.pki("issuer", "renew", "corp", "--key-type", "ecdsa-p384", "--out", csr)
        self.pki("issuer", "import", "corp", "--file", self.root.sign(csr), self.root.certificate)
        certificates = {"old": old, "new": self.issue("corp"), "unstored": self.issue("brief", "--ttl", "1h")}
        urls = []
        for node in self.cluster.nodes:
            urls += [f"{base}/pki/corp/ocsp" for base in (f"http://{self.plain[node.id]}", f"https://{node.address}")]
            urls += [f"{base}/v1/corp/ocsp" for base in (f"http://{self.plain[node.id]}", f"https://{node.vault}")]
        files = []
        for (name, certificate), reason in zip(certificates.items(), ["unspecified", "superseded", "key-compromise"]):
            files += [self.cluster.directory / f"{name}-{status}.ocsp" for status in ("good", "revoked")]
            for url in urls:
                for options in (["-respout", files[-2]], ["-sha256"]):
                    wait_for(f"{url} to know {name}", lambda: self.status(certificate, url, *options) == "good")
            self.pki("certificate", "revoke", "--file", certificate, "--reason", reason)
            for url in urls:
                for options in (["-respout", files[-1]], ["-sha256"]):
                    self.assertEqual(self.status(certificate, url, *options), "revoked", url)
        lint(*files, self.cluster.write("corp.pem", self.cluster.cli("ca", "crl", "corp")))

        step("a GET may escape its base64 or not, and gets the cached response")
        request = ocsp_request(old.with_name("chain.pem"), "-cert", old)
        expected, headers = get(self.plain[1], f"/pki/corp/ocsp/{urllib.parse.quote(request, safe='')}")
        self.assertIn("max-age=60", headers["Cache-Control"])
        for path in (f"/pki/corp/ocsp/{request}", f"/v1/corp/ocsp/{request}"):
            self.assertEqual(get(self.plain[1], path)[0], expected)
        # These bytes become `////`.
        invented = ocsp_request(old.with_name("chain.pem"), "-serial", "0x7f" + "ff" * 19)
        for path in (f"/pki/corp/ocsp/{invented}", f"/v1/corp/ocsp/{invented}"):
            self.assertEqual(get(self.plain[1], path)[0], UNAUTHORIZED)

    def test_true_answers_are_served_while_the_hsm_is_away(self):
        self.add_issuer("guarded", "--hsm-key", "chancery-guarded")
        kept, revoked, url = self.issue("guarded"), self.issue("guarded"), f"{self.url}/pki/guarded/ocsp"
        for certificate in (kept, revoked):
            wait_for("a response", lambda: self.status(certificate, url) == "good")
        self.verify(kept, "guarded", self.cluster.nodes[0])
        # The new setting makes the cached CRL and responses outdated, but they are still true.
        self.pki("issuer", "update", "guarded", "--crl-lifetime", "2d")
        with self.hsm.away():
            self.assertEqual(self.status(kept, url), "good")
            self.verify(kept, "guarded", self.cluster.nodes[0])
            self.pki("certificate", "revoke", "--file", revoked)
            self.assertRaisesRegex(CommandFailed, "trylater", self.status, revoked, url)
            self.assertRaisesRegex(AssertionError, "503", get, self.plain[1], "/pki/guarded/1.crl")
            self.assertEqual(self.status(kept, url), "good")
        wait_for("the HSM", lambda: self.status(revoked, url) == "revoked")
        self.assert_revoked(revoked, "guarded")

    def test_ca_with_a_large_crl_moves_from_vault(self):
        cluster, vault = self.cluster, start_vault(self.cluster)
        ca, key, crl, (valid, early, late) = fill_vault(vault, f"{self.url}/v1/pki")

        step(f"import the CA with {REVOCATIONS} revocations, and copy the one that followed")
        cluster.cli("key", "create", "import", "--algorithm", "rsa-aes-key-wrap-3072-sha-256", timeout=3 * TIMEOUT)
        flags = ["--private-key", key, "--chain", ca, "--crl", crl, "--wrapping-key", "import", "--timeout", "2m"]
        self.pki("issuer", "create", "pki", *flags, timeout=3 * TIMEOUT)
        vault.write("pki/revoke", certificate=late.read_text())
        env = cluster.cli_environment() | vault.environment()
        command = [tools.chancery(), "migrate", "vault", "apply", "--timeout", "2m", "-o", "json"]
        with self.assertRaises(CommandFailed) as caught:
            run(*command[:3], "verify", *command[4:], env=env, timeout=5 * TIMEOUT)
        self.assertIn("revocations that are not here", caught.exception.done.stdout)
        items = json.loads(run(*command, env=env, timeout=5 * TIMEOUT))
        self.assertEqual([item["detail"] for item in items if item["kind"] == "pki-issuer"], ["copies 1 revocation"])

        for renews in (False, True):
            step(f"the URLs in Vault's certificates work {'after' if renews else 'before'} a renewal")
            if renews:
                self.pki("issuer", "renew", "pki", "--self-signed")
            for certificate, expected in [(valid, "good"), (early, "revoked"), (late, "revoked")]:
                self.assertEqual(self.status(certificate, x509(certificate, "-ocsp_uri"), issuer=ca), expected)
            check = ["openssl", "verify", "-trusted", ca, "-crl_check", "-crl_download"]
            run(*check, valid)
            self.assertRaisesRegex(CommandFailed, "certificate revoked", run, *check, late)
            for url in re.findall(r"URI:\S+/v1/(\S+/der)", x509(valid, "-text")):
                served = self.admin.using().read(url)
                self.assertIn(bytes.fromhex(x509(late if "crl" in url else ca, "-serial")[7:]), served)

        step("every node has every revocation, also after a restart")
        cluster.nodes[2].restart()
        for node in cluster.nodes:
            pem = cluster.cli("ca", "crl", "pki", "--version", 1, "--timeout", "2m", node=node)
            listing = run("openssl", "crl", "-noout", "-text", input=pem)
            self.assertEqual(listing.count("Serial Number:"), REVOCATIONS + 1)

        step("scheduled jobs succeed")
        self.admin.run("vault", "write", "pki/tidy", "tidy_cert_store=true")
        self.assertEqual(self.admin.run("vault", "read", "-field=state", "pki/tidy-status"), "Finished")
        self.assertEqual(self.admin.run("vault", "read", "-field=success", "pki/crl/rotate"), "true")
        self.assertIn("BEGIN X509 CRL", self.admin.run("vault", "read", "-field=certificate", "pki/cert/crl"))

        step("random serial numbers from the same address do not starve a certificate that is not cached")
        url, template = f"http://{self.plain[2]}/v1/pki/ocsp", ocsp_request(ca, "-serial", "0x" + "41" * 20)
        with flood(self.plain[2], "/pki/pki/ocsp", base64.b64decode(template)) as count:
            wait_for("the flood", lambda: count() > 500)
            started = time.monotonic()
            self.assertEqual([self.status(each, url, issuer=ca) for each in (valid, late)], ["good", "revoked"])
            step(f"two answers took {time.monotonic() - started:.2f} s")

    def add_issuer(self, name, *flags):
        self.activate(name, self.root.sign(self.create_issuer(name, "--url", self.url, *flags)))

    def status(self, certificate, url, *options, issuer=None):
        """The status in a response that OpenSSL has verified. The request has a nonce."""
        trust = ["-issuer", issuer or certificate.with_name("chain.pem"), "-CAfile", issuer or self.root.certificate]
        output = run("openssl", "ocsp", *options, *trust, "-cert", certificate, "-url", url, "-no_proxy", "127.0.0.1")
        return re.search(r"pem: (\w+)", output)[1]


def write_site(cluster, certificate, root, port, response=None):
    """Returns an nginx site that staples the file `response`, or else what the certificate's responder says."""
    trusted = cluster.write("trusted.pem", certificate.with_name("chain.pem").read_text() + root.read_text())
    source = f"ssl_stapling_file {response}" if response else "ssl_stapling_verify on"
    site = f"""server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate {certificate.with_name("fullchain.pem")};
        ssl_certificate_key {certificate.with_name("key.pem")};
        ssl_stapling on; ssl_trusted_certificate {trusted}; {source};
        return 200 ok;
    }}"""
    return cluster.write("site.conf", site)


def curl(root, port):
    options = ["--silent", "--show-error", "--noproxy", "*", "--resolve", f"{HOST}:{port}:127.0.0.1"]
    return run("curl", *options, "--cacert", root, "--cert-status", f"https://{HOST}:{port}")


def ocsp_request(issuer, *options):
    """A request without a nonce, in base64."""
    with tempfile.NamedTemporaryFile() as file:
        run("openssl", "ocsp", "-issuer", issuer, *options, "-no_nonce", "-reqout", file.name)
        return base64.b64encode(Path(file.name).read_bytes()).decode()


def get(address, path):
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        assert response.status == 200, f"status {response.status}"
        return response.read(), response.headers


@contextlib.contextmanager
def flood(address, path, request):
    """Sends `request` with random ends on 32 connections, and yields a function that counts the responses."""
    stop, responses = threading.Event(), []

    def send():
        with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as connection:
            while not stop.is_set():
                connection.request("POST", path, request[:-16] + os.urandom(16))
                responses.append(len(connection.getresponse().read()))

    with concurrent.futures.ThreadPoolExecutor(32) as pool:
        senders = [pool.submit(send) for _ in range(32)]
        try:
            yield lambda: len(responses)
        finally:
            stop.set()
    for sender in senders:
        sender.result()


def fill_vault(vault, base):
    """Creates a CA whose certificates have URLs with its ID below `base`.

    Returns the files of its certificate, its key and a large CRL, and of three certificates. The second is revoked.
    """
    directory = vault.new_directory()

    def save(name, text):
        (directory / name).write_text(text + "\n")
        return directory / name

    vault.write("sys/mounts/pki", type="pki")
    root = vault.write("pki/root/generate/exported", common_name="Vault Root", key_type="ec", ttl="720h")
    issuer = f"{base}/issuer/{{{{issuer_id}}}}"
    urls = {"crl_distribution_points": f"{issuer}/crl/der", "issuing_certificates": f"{issuer}/der"}
    vault.write("pki/config/urls", enable_templating=True, ocsp_servers=f"{base}/ocsp", **urls)
    vault.write("pki/roles/old", allowed_domains="old.example.org", allow_subdomains=True, key_type="ec")
    issued = [vault.write("pki/issue/old", common_name=f"{name}.old.example.org", ttl="24h") for name in "abc"]
    vault.write("pki/revoke", serial_number=issued[1]["serial_number"])

    # Vault would take hours to revoke that many, so OpenSSL signs the CRL with its key.
    serials = [issued[1]["serial_number"].replace(":", "")]
    serials += ["41" + os.urandom(19).hex() for _ in range(REVOCATIONS - 1)]
    rows = (f"R\t491231000000Z\t250101000000Z,superseded\t{serial.upper()}\tunknown\t/CN=old" for serial in serials)
    save("index", "\n".join(rows))
    config = save("config", "[ca]\ndefault_ca = old\n[old]\ndatabase = index\ndefault_md = sha256")
    ca, key = save("ca.pem", root["certificate"]), save("ca.key", root["private_key"])
    key.chmod(0o600)
    options = ["-config", config, "-cert", ca, "-keyfile", key, "-crldays", 3, "-out", "old.crl"]
    run("openssl", "ca", "-gencrl", *options, cwd=directory)
    return ca, key, directory / "old.crl", [save(f"{n}.pem", each["certificate"]) for n, each in enumerate(issued)]
