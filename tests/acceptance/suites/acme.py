"""ACME with certbot and lego, through HAProxy in front of a cluster, with challenges that are really validated.

docs/operate/pki.md describes the same setup for users. The classes are also part of the `pki` suite.
"""

import re
import ssl

from harness import tools
from harness.acme import PROBLEM, Account, Binding, Certbot, Dns, Lego, Responder, digest, encode, start_load_balancer
from harness.cluster import ClusterCase
from harness.process import CommandFailed, free_port, run, step, wait_for

SUFFIX = "shop.example.org"
# Both are within SUFFIX, but one is a name of the nodes and the other belongs to another namespace.
NODE_NAME = f"kms.{SUFFIX}"
FOREIGN_SUFFIX = f"pay.{SUFFIX}"


class AcmeCase(ClusterCase):
    """Gives each class a cluster with the issuer `internal`, and the profile `web` in the namespace `shop`."""

    @classmethod
    def prepare(cls):
        step("install the tools")
        for tool in (tools.certbot, tools.lego, tools.challtestsrv, tools.haproxy):
            tool()
        cluster = cls.cluster
        cls.dns, cls.http_port, cls.tls_port = Dns(cluster), free_port(), free_port()
        cluster.config = f"""
            [acme]
            dns_resolvers = ["{cls.dns.address}"]
            http_port = {cls.http_port}
            tls_port = {cls.tls_port}
            allowed_networks = ["127.0.0.1/32", "127.0.1.0/24"]
        """
        cluster.form()
        cluster.add_history()
        cluster.cli("ca", "root", "set-names", NODE_NAME)
        cluster.cli("namespace", "create", "shop", "--dns-suffix", SUFFIX)
        cluster.cli("namespace", "create", "pay", "--dns-suffix", FOREIGN_SUFFIX)
        cluster.cli("ca", "issuer", "create", "internal", "--subject", "CN=Internal CA,O=Example", "--self-signed")
        names = ["--dns-suffix", SUFFIX, "--allow-wildcards", "--ip-range", "127.0.1.0/24", "--subject", "O=Example"]
        cls.pki("profile", "create", "web", "--issuer", "internal", *names, "--acme")
        cls.root = cluster.write("root.pem", cluster.cli("ca", "issuer", "chain", "internal"))
        cls.ca_file = cluster.write("api-ca.pem", cluster.cli("ca", "root"))
        port = start_load_balancer(cluster, [node.address for node in cluster.nodes])
        cls.directory = f"https://127.0.0.1:{port}/acme/shop/web/directory"

    @classmethod
    def pki(cls, *arguments):
        return cls.cluster.json("ca", *arguments, "--namespace", "shop")

    def binding(self, *flags):
        key = self.pki("acme-key", "create", "--profile", "web", *flags)
        return Binding(self.directory, self.ca_file, key["key_id"], key["hmac_key"])

    def account(self, *flags):
        account = Account(self.cluster, self.binding(*flags))
        reply = account.register()
        self.assertEqual(reply.status, 201, reply.body)
        return account

    def ready_order(self, account, name):
        order = account.order(name)
        self.assertEqual(order.status, 201, order.body)
        challenge, key_authorization = account.challenge(order, "dns-01")
        self.dns.set_txt(f"_acme-challenge.{name}", digest(key_authorization))
        self.assertEqual(account.post(challenge["url"], {}).status, 200)
        self.assertEqual(account.wait_for_validation(order)["status"], "ready")
        return order

    def download(self, account, order, name):
        """Finalizes a ready order, and returns the file with its chain."""
        finalized = account.finalize(order, f"DNS:{name}")
        self.assertEqual((finalized.status, finalized.body["status"]), (200, "valid"), finalized.body)
        reply = account.post(finalized.body["certificate"])
        self.assertEqual(reply.headers["Content-Type"], "application/pem-certificate-chain")
        return self.cluster.write(f"{name}.pem", reply.body)

    def verify(self, chain, name):
        """Verifies a server's certificate against the root and the current CRL, and returns its serial number."""
        crl = self.cluster.write("crl.pem", self.cluster.cli("ca", "crl", "internal"))
        options = ["-x509_strict", "-purpose", "sslserver", "-verify_hostname", name, "-crl_check", "-CRLfile", crl]
        run("openssl", "verify", "-CAfile", self.root, "-untrusted", chain, *options, chain)
        return run("openssl", "x509", "-in", chain, "-noout", "-serial")

    def assert_problem(self, reply, *kinds):
        self.assertEqual(reply.headers.get_content_type(), "application/problem+json", reply.body)
        self.assertIn(reply.body["type"].removeprefix(PROBLEM), kinds, reply.body)
        self.assertIn(reply.status, range(400, 500), reply.body)
        self.assertTrue(reply.headers["Replay-Nonce"])


class AcmeClients(AcmeCase):
    def check_renewal_and_revocation(self, client, name, **revocation):
        first = self.verify(client.chain, name)
        client.renew()
        self.assertNotEqual(self.verify(client.chain, name), first)
        client.revoke(**revocation)
        with self.assertRaisesRegex(CommandFailed, "certificate revoked"):
            self.verify(client.chain, name)

    def test_certbot_with_http_01(self):
        certbot, names = Certbot(self.cluster, self.binding()), [f"a.{SUFFIX}", f"b.{SUFFIX}"]
        listen = ["--http-01-address", "127.0.0.1", "--http-01-port", self.http_port]
        certbot.issue(names, "--standalone", *listen, "--key-type", "rsa")
        self.check_renewal_and_revocation(certbot, names[1])

    def test_certbot_with_dns_01_for_a_wildcard(self):
        certbot = Certbot(self.cluster, self.binding())
        manual = ["--manual", "--preferred-challenges", "dns", "--manual-auth-hook", self.dns.hook]
        certbot.issue([f"*.c.{SUFFIX}", f"c.{SUFFIX}"], *manual, "--manual-cleanup-hook", f"{self.dns.hook} cleanup")
        self.check_renewal_and_revocation(certbot, f"www.c.{SUFFIX}", with_certificate_key=True)

    def test_lego_with_http_01(self):
        lego, names = Lego(self.cluster, self.binding()), [f"d.{SUFFIX}", f"e.{SUFFIX}"]
        lego.issue(names, "--http", "--http.port", f"127.0.0.1:{self.http_port}")
        self.check_renewal_and_revocation(lego, names[1])

    def test_lego_with_tls_alpn_01(self):
        lego, name = Lego(self.cluster, self.binding()), f"g.{SUFFIX}"
        lego.issue([name], "--tls", "--tls.port", f"127.0.0.1:{self.tls_port}")
        self.check_renewal_and_revocation(lego, name)

    def test_certbot_with_an_ip_address(self):
        certbot, listen = Certbot(self.cluster, self.binding()), ["--http-01-port", self.http_port]
        certbot.issue([], "--ip-address", "127.0.1.1", "--standalone", "--http-01-address", "127.0.1.1", *listen)
        run("openssl", "verify", "-CAfile", self.root, "-verify_ip", "127.0.1.1", certbot.chain)

    def test_lego_with_dns_01_for_a_wildcard(self):
        lego, dns = Lego(self.cluster, self.binding()), ["--dns.resolvers", self.dns.address, "--dns.disable-cp"]
        lego.issue([f"*.f.{SUFFIX}"], "--dns", "exec", *dns, "--key-type", "ec384", env={"EXEC_PATH": self.dns.hook})
        self.check_renewal_and_revocation(lego, f"www.f.{SUFFIX}")


class AcmeFailover(AcmeCase):
    def tearDown(self):
        for node in self.cluster.nodes:
            if node.process.child.poll() is not None:
                node.start()
                node.wait_until_ready()

    def test_the_next_leader_completes_a_validation(self):
        account, name = self.account(), f"a.{SUFFIX}"
        order = account.order(name)
        challenge, key_authorization = account.challenge(order, "http-01")
        with Responder(self.http_port) as responder:
            self.assertEqual(account.post(challenge["url"], {}).body["status"], "processing")
            wait_for("the first attempt", lambda: challenge["token"] in responder.requested)
            self.cluster.leader().process.kill()
            responder.files[challenge["token"]] = key_authorization
            self.assertEqual(account.wait_for_validation(order)["status"], "ready")
        self.verify(self.download(account, order, name), name)

    def test_certbot_does_not_notice_a_leader_kill_during_its_order(self):
        certbot, name, leader = Certbot(self.cluster, self.binding()), f"b.{SUFFIX}", self.cluster.leader()
        # certbot does not repeat a request that was sent to a dying node. The hook therefore returns once the leader's
        # last thread has exited and HAProxy has handled another connection, but without waiting for an election.
        script = f"""#!/bin/sh -e
            {self.dns.hook}
            kill -9 {leader.process.child.pid}
            status=/proc/{leader.process.child.pid}/status
            until grep -q '^State:.Z' $status && grep -qx 'Threads:.1' $status; do sleep 0.01; done
            curl --silent --noproxy '*' --cacert {self.ca_file} --output /dev/null {self.directory}
        """
        hook = self.cluster.write("kill-hook", script)
        hook.chmod(0o755)
        certbot.issue([name], "--manual", "--preferred-challenges", "dns", "--manual-auth-hook", hook)
        self.assertEqual(leader.process.child.poll(), -9)
        self.verify(certbot.chain, name)


class AcmeRefusals(AcmeCase):
    def test_wrong_challenge_responses_fail(self):
        account = self.account()
        http, dns, blocked = (account.order(f"{label}.{SUFFIX}") for label in ("http", "dns", "blocked"))
        self.dns.set_txt(f"_acme-challenge.dns.{SUFFIX}", digest("private"))
        self.dns.set_address(f"blocked.{SUFFIX}", "127.0.0.2")
        cases = [
            (http, "http-01", "is not the key authorization"),
            (dns, "dns-01", "no TXT record"),
            (blocked, "http-01", "only loopback"),
        ]
        with Responder(self.http_port) as responder:
            for order, kind, _ in cases:
                challenge, _ = account.challenge(order, kind)
                responder.files[challenge["token"]] = "private"
                account.post(challenge["url"], {})
            for order, kind, detail in cases:
                self.assertEqual(account.wait_for_validation(order)["status"], "invalid")
                error = account.challenge(order, kind)[0]["error"]
                self.assertIn(detail, error["detail"])
                self.assertNotIn("private", error["detail"])
        self.assert_problem(account.finalize(http, f"DNS:http.{SUFFIX}"), "orderNotReady")

    def test_an_account_orders_only_its_own_names(self):
        account = self.account()
        foreign = [FOREIGN_SUFFIX, f"api.{FOREIGN_SUFFIX}", f"*.{FOREIGN_SUFFIX}", "example.org", f"evil{SUFFIX}"]
        # The wildcard would cover the nodes' name.
        for name in [*foreign, NODE_NAME, f"*.{SUFFIX}", "spiffe.chancery.internal"]:
            with self.subTest(name):
                self.assert_problem(account.order(f"a.{SUFFIX}", name), "rejectedIdentifier")
        for name in [NODE_NAME.upper(), f"{NODE_NAME}.", "spiffe://example.org/chancery/server", "127.0.0.1"]:
            with self.subTest(name):
                self.assert_problem(account.order(name), "rejectedIdentifier", "malformed")
        self.assert_problem(account.order("127.0.0.1", kind="ip"), "rejectedIdentifier")
        self.assert_problem(account.order("ops@example.org", kind="email"), "unsupportedIdentifier")
        narrow = self.account("--dns-suffix", f"team.{SUFFIX}")
        self.assert_problem(narrow.order(f"a.{SUFFIX}"), "rejectedIdentifier")
        self.assertEqual(narrow.order(f"a.team.{SUFFIX}").status, 201)

    def test_a_csr_cannot_add_to_the_order(self):
        account, name = self.account(), f"csr.{SUFFIX}"
        self.assert_problem(account.finalize(account.order(name), f"DNS:{name}"), "orderNotReady")
        order = self.ready_order(account, name)
        extras = ["URI:spiffe://example.org/ns/shop/web", f"DNS:{NODE_NAME}", f"DNS:{FOREIGN_SUFFIX}", "IP:127.0.0.1"]
        for extra in [*extras, f"DNS:other.{SUFFIX}"]:
            with self.subTest(extra):
                self.assert_problem(account.finalize(order, f"DNS:{name},{extra}"), "badCSR")
        self.assert_problem(account.finalize(order, f"DNS:{name}", "basicConstraints=critical,CA:TRUE"), "badCSR")
        self.assert_problem(account.finalize(order, f"DNS:{name}", key=account.key), "badCSR")
        text = run("openssl", "x509", "-in", self.download(account, order, name), "-noout", "-text")
        self.assertEqual(re.findall(r"\b(?:DNS|URI|IP Address):\S+", text), [f"DNS:{name}"])
        self.assertNotRegex(text, "CA:TRUE|Certificate Sign")

    def test_an_account_cannot_use_the_resources_of_another(self):
        owner, other, name = self.account(), self.account(), f"owned.{SUFFIX}"
        order = self.ready_order(owner, name)
        for url in (owner.url, order.headers["Location"], order.body["authorizations"][0]):
            self.assert_problem(other.post(url), "unauthorized", "malformed")
        self.assert_problem(other.finalize(order, f"DNS:{name}"), "unauthorized", "malformed")
        chain = self.download(owner, order, name)
        certificate = encode(ssl.PEM_cert_to_DER_cert(run("openssl", "x509", "-in", chain)))
        self.assert_problem(other.post(other.directory["revokeCert"], {"certificate": certificate}), "unauthorized")
        self.verify(chain, name)

    def test_registration_needs_an_unused_binding(self):
        binding = self.binding()
        account = Account(self.cluster, binding)
        self.assert_problem(account.register(bind=False), "externalAccountRequired")
        forged = binding._replace(hmac_key=digest("wrong"))
        self.assert_problem(Account(self.cluster, forged).register(), "unauthorized")
        self.assertEqual(account.register().status, 201)
        self.assert_problem(Account(self.cluster, binding).register(), "unauthorized")
        deleted = self.binding()
        self.pki("acme-key", "delete", deleted.key_id)
        self.assert_problem(Account(self.cluster, deleted).register(), "unauthorized")

    def test_a_deactivated_account_is_refused(self):
        account = self.account()
        id = account.url.rsplit("/", 1)[1]
        self.assertIn(f"namespaces/shop/acmeAccounts/{id}", [row["name"] for row in self.pki("acme-account", "list")])
        self.pki("acme-account", "deactivate", id)
        self.assert_problem(account.order(f"a.{SUFFIX}"), "unauthorized")

    def test_replayed_and_misdirected_requests_are_refused(self):
        account, payload = self.account(), {"identifiers": [{"type": "dns", "value": f"a.{SUFFIX}"}]}
        url = account.directory["newOrder"]
        request = account.sign(url, payload)
        for node in self.cluster.nodes:
            port = int(node.address.rsplit(":", 1)[1])
            # A node that has not seen the nonce treats the request as a retry, which creates no second order.
            self.assertEqual(account.send("POST", url, request, port=port).status, 201)
            self.assert_problem(account.send("POST", url, request, port=port), "badNonce")
        self.assertEqual(len(account.post(account.post(account.url).body["orders"]).body["orders"]), 1)

        self.assert_problem(account.send("POST", url, account.sign(url, payload, nonce=digest("forged"))), "badNonce")
        for wrong in (account.directory["revokeCert"], url.replace("127.0.0.1", "localhost")):
            self.assert_problem(account.send("POST", url, account.sign(wrong, payload)), "unauthorized")
        self.assert_problem(account.send("POST", url, account.sign(url, payload, alg="none")), "badSignatureAlgorithm")
        self.assertEqual(account.send("POST", url, account.sign(url, payload), "application/json").status, 415)
        self.assertEqual(account.send("GET", account.url).status, 405)

    def test_http_1_and_http_2_get_the_same_directory(self):
        curl = ["curl", "--silent", "--fail", "--noproxy", "*", "--cacert", self.ca_file, self.directory]
        first, second = (run(*curl, option, "--write-out", "%{http_version}") for option in ("--http1.1", "--http2"))
        self.assertEqual(first.removesuffix("1.1") + "2", second)
        self.assertIn(self.directory.replace("directory", ""), first)
