"""Vault's clients against the Vault-compatible API, a move from a real Vault and back, and a comparison with it.

docs/reference/vault-api.md describes the API, and docs/operate/vault-migration.md the move.
"""

import collections
import itertools
import json
import os
import re
import shutil
import ssl
import subprocess
import time
import unittest

from harness import tools, vault_clients, vault_tools
from harness.cluster import Cluster, spiffe_id
from harness.pki import P256, make_csr, x509
from harness.process import TIMEOUT, CommandFailed, free_port, run, step, wait_for
from harness.service_account import service_account_jwt
from harness.vault import AEAD, ECDSA, KEYS, RSA, LoadBalancer, Server, b64, fill, start_vault
from harness.vault_differences import DIFFERENCES
from harness.vault_differential import HASHES, SALTED, Comparison, keep_length, keep_shapes
from harness.vault_wire import exchange, outline
from suites.vault_access import ChangedAccess, RandomPolicies, UnprovenAccess  # noqa: F401
from suites.vault_plan import ApplyRestrictions, GuideTraffic, MoveUnderApprovals, OpenBao, PlanAndApply  # noqa: F401
from suites.vault_ceph import CephGateway  # noqa: F401 (unittest runs imported classes)
from suites.vault_terraform import TerraformMove  # noqa: F401
from suites.vault_team import RealTeam  # noqa: F401

REFERENCE = tools.REPOSITORY / "docs/reference/vault-api.md"
DOMAIN = "apps.example.org"
WEB_ROLE = {"allowed_domains": DOMAIN, "allow_subdomains": True, "max_ttl": "72h", "key_type": "ec"}
FORM = "application/x-www-form-urlencoded"
TEXT = b64("4111 1111 1111 1111")

# Set by `setUpModule`. `nodes` are the nodes' Vault listeners, and `admin` is a load balancer in front of them. All
# have an admin's token. There is a transit mount `apps`, and a PKI mount `pki` with the role `web`.
cluster = nodes = admin = None


def setUpModule():
    global cluster, nodes, admin
    step("install the tools")
    vault_tools.programs()
    vault_tools.python()

    step("form the cluster")
    cluster = Cluster(vault_api=True).__enter__()
    unittest.addModuleCleanup(lambda: cluster.__exit__(None, VaultTest.failure, None))
    cluster.form()
    cluster.add_history()
    ca_file, token = cluster.write("ca.pem", cluster.cli("ca", "root")), cluster.cli("auth", "token", "create", "--ttl", "2h")
    nodes = [Server(node.vault, ca_file, token.strip()) for node in cluster.nodes]
    admin = Server(LoadBalancer(cluster, *nodes).address, ca_file, token.strip())
    cluster.cli("cluster", "mount", "create", "apps")
    cluster.cli("namespace", "update", "default", "--dns-suffix", DOMAIN)
    cluster.cli("ca", "issuer", "create", "apps", "--subject", "CN=Apps Root", "--self-signed")
    cluster.cli("cluster", "mount", "create", "pki", "--issuer", "apps")
    admin.write("pki/roles/web", **WEB_ROLE)
    VaultTest.failure = None


class VaultTest(unittest.TestCase):
    # Makes the cluster keep its logs.
    failure = "the setup failed"

    def run(self, result):
        super().run(result)
        if not result.wasSuccessful():
            VaultTest.failure = "a test failed"

    def login_role(self, name, *flags, role="key-user"):
        """Creates a login role that has one role in the default namespace, and returns its principal."""
        principal = cluster.json("auth", "login-role", "create", name, *flags)["spiffe_id"]
        cluster.cli("role", "grant", principal, role, "--namespace", "default")
        return principal

    def approle(self, name, *flags, **options):
        """Creates an AppRole, and returns its principal and the fields that log in."""
        principal = self.login_role(name, "--role-id", name, *flags, **options)
        return principal, {"role_id": name, "secret_id": cluster.cli("auth", "login-role", "create-secret-id", name).strip()}

    def assert_encrypt(self, token, key, status):
        """Asserts that every node answers with `status` at the first attempt."""
        for node in nodes:
            actual, reply = node.using(token).send("PUT", f"apps/encrypt/{key}", {"plaintext": TEXT})
            self.assertEqual(actual, status, f"{node.address}: {reply}")

    def assert_audited(self, principal, action, outcome):
        def is_recorded():
            query = ["--principal", principal, "--action", action, "--outcome", outcome]
            return any(each["front_end"] == "vault" for each in cluster.json("audit", "search", *query)["records"])

        wait_for(f"a record of {action} by {principal} with {outcome}", is_recorded)

    def assert_certificate(self, pem, name):
        """Verifies a certificate with the mount's CA and CRL, which need no token. Returns its file."""
        directory = admin.new_directory()
        (directory / "cert.pem").write_text(pem)
        (directory / "ca.pem").write_bytes(admin.using().read("pki/ca/pem"))
        (directory / "crl.pem").write_bytes(admin.using().read("pki/crl/pem"))
        checks = ["-trusted", "ca.pem", "-crl_check", "-CRLfile", "crl.pem", "-verify_hostname", name]
        run("openssl", "verify", *checks, "cert.pem", cwd=directory)
        return directory / "cert.pem"


class Clients(VaultTest):
    """Each connection goes to another node than the one before."""

    def test_vault_cli(self):
        def vault(*arguments, **options):
            return admin.run("vault", *arguments, **options).strip()

        def field(name, *arguments):
            return vault("write", f"-field={name}", *arguments)

        self.assertRegex(vault("status"), r"Sealed +false")
        self.assertIn("Success!", admin.using().run("vault", "login", "-", input=admin.token))
        self.assertRegex(vault("token", "lookup"), r"ttl +1h")
        vault("secrets", "enable", "-path=cli", "transit")
        self.assertRegex(vault("secrets", "list"), r"cli/ +transit")
        vault("write", "-f", "cli/keys/Orders_v1")
        old = field("ciphertext", "cli/encrypt/Orders_v1", f"plaintext={TEXT}")
        vault("write", "-f", "cli/keys/Orders_v1/rotate")
        new = field("ciphertext", "cli/rewrap/Orders_v1", f"ciphertext={old}")
        self.assertEqual((old[:9], new[:9]), ("vault:v1:", "vault:v2:"))
        vault("write", "cli/keys/Orders_v1/config", "min_decryption_version=2", "deletion_allowed=true")
        self.assertEqual(field("plaintext", "cli/decrypt/Orders_v1", f"ciphertext={new}"), TEXT)
        with self.assertRaisesRegex(CommandFailed, "Code: 400"):
            vault("write", "cli/decrypt/Orders_v1", f"ciphertext={old}")
        self.assertEqual(json.loads(vault("list", "-format=json", "cli/keys")), ["Orders_v1"])
        self.assertRegex(vault("read", "cli/keys/Orders_v1"), r"latest_version +2")
        vault("delete", "cli/keys/Orders_v1")
        self.assertRaisesRegex(CommandFailed, "No value found", vault, "read", "cli/keys/Orders_v1")
        self.assertRaisesRegex(CommandFailed, "keep Vault for stored secrets", vault, "kv", "get", "secret/db")
        vault("secrets", "disable", "cli")
        self.assert_certificate(field("certificate", "pki/issue/web", f"common_name=cli.{DOMAIN}"), f"cli.{DOMAIN}")

    def test_sops(self):
        vault_clients.sops(admin, "apps", "sops")(admin)

    def test_cosign(self):
        vault_clients.cosign(admin, "apps", "cosign")(admin)

    def test_tink(self):
        vault_clients.tink(admin, "apps", "tink")(admin)

    def test_hvac(self):
        vault_clients.hvac(admin, "apps", "hvac")(admin)

    def test_opentofu_state_encryption(self):
        vault_clients.opentofu(admin, "apps", "state")(admin)

    def test_clients_use_native_keys(self):
        cluster.cli("key", "create", "native")
        cluster.cli("key", "create", "native-signer", "--algorithm", "ecdsa-p256-sha-256")
        for client in (vault_clients.sops, vault_clients.tink, vault_clients.opentofu):
            client(admin, "apps", "native")(admin)
        vault_clients.cosign(admin, "apps", "native-signer")(admin)
        self.assertEqual(cluster.json("key", "describe", "native")["algorithm"], "ALGORITHM_AES_256_GCM")
        ciphertext = admin.write("apps/encrypt/native", plaintext=TEXT, context=TEXT)["ciphertext"]
        self.assertEqual(admin.send("PUT", "apps/decrypt/native", {"ciphertext": ciphertext})[0], 400)
        self.assertEqual(admin.write("apps/decrypt/native", ciphertext=ciphertext, context=TEXT)["plaintext"], TEXT)

    def test_vault_namespace_and_creation_on_encrypt(self):
        cluster.cli("namespace", "create", "team")
        cluster.cli("cluster", "mount", "create", "team/apps", "--namespace", "team", "--create-on-encrypt")
        encrypt = ["vault", "write", "apps/encrypt/implicit", f"plaintext={TEXT}"]
        admin.run(*encrypt, env={"VAULT_NAMESPACE": "team"})
        (key,) = cluster.json("key", "list", "--namespace", "team")
        self.assertEqual(key["vault_name"], "team/apps/implicit")
        self.assertRaisesRegex(CommandFailed, "key not found", admin.run, *encrypt)
        self.assertRaisesRegex(CommandFailed, "Code: 404", admin.run, *encrypt, env={"VAULT_NAMESPACE": "unknown"})

    def test_hvac_transit_tests(self):
        # These need plaintext export, backup, restore, trim or hash.
        left_out = """
            test_export_key_0_success test_export_key_1_invalid_key_type
            test_backup_key_0_success test_backup_key_1_allow_plaintext_backup_false
            test_restore_key_0_success test_restore_key_1_success_with_force
            test_restore_key_2_existing_key_without_force test_trim_key_0_success
            test_hash_data_0_success test_hash_data_1_invalid_algorithm test_hash_data_2_invalid_output_format
        """
        self.assertEqual(vault_clients.python(admin, "hvac_tests.py", *left_out.split(), timeout=3 * TIMEOUT), "36\n")

    def test_vault_agent(self):
        _, login = self.approle("agent", "--token-ttl", "1m", role="certificate-requester")
        directory = admin.new_directory()
        for name, value in login.items():
            (directory / name).write_text(value)
        template = '{{ with pkiCert "pki/issue/web" "common_name=agent.%s" "ttl=30s" }}{{ .Cert }}{{ .Key }}{{ end }}'
        method = {"type": "approle", "config": {f"{name}_file_path": name for name in login}}
        config = {
            "auto_auth": {"method": [method], "sinks": [{"sink": {"type": "file", "config": {"path": "token"}}}]},
            "template": [{"contents": template % DOMAIN, "destination": "tls.pem"}],
        }
        (directory / "agent.json").write_text(json.dumps(config))
        command = [vault_tools.programs() / "bin/vault", "agent", "-config=agent.json"]
        agent = cluster.spawn("vault-agent", command, env=admin.using().environment(), cwd=directory)
        self.addCleanup(agent.stop)
        pem = wait_for("the certificate", lambda: agent.assert_running() or (directory / "tls.pem").read_text())
        certificate = self.assert_certificate(pem, f"agent.{DOMAIN}")
        self.assertEqual(run("openssl", "pkey", "-pubout", input=pem).strip(), x509(certificate, "-pubkey"))
        wait_for("a renewal", lambda: "renewed auth token" in agent.log.read_text())
        wait_for("a new certificate", lambda: (directory / "tls.pem").read_text() != pem)
        self.assertTrue(admin.using((directory / "token").read_text()).read("auth/token/lookup-self")["renewable"])
        self.assertNotIn("[ERROR]", agent.log.read_text())

    def test_terraform_provider(self):
        directory = admin.new_directory()
        shutil.copy(tools.WORKLOADS / "vault/main.tf", directory)

        def tofu(*arguments):
            variables = {"TF_VAR_pki_mount": "pki", "TF_VAR_domain": DOMAIN}
            return admin.run("tofu", *arguments, cwd=directory, env=variables)

        tofu("init", f"-plugin-dir={vault_tools.programs() / 'plugins'}")
        tofu("apply", "-auto-approve")
        self.assertEqual(tofu("output", "-raw", "greeting"), "hello")
        certificate = tofu("output", "-raw", "certificate")
        self.assert_certificate(certificate, f"www.{DOMAIN}")
        # With this flag, a plan that has changes fails.
        tofu("plan", "-detailed-exitcode")
        tofu("destroy", "-auto-approve")
        self.assertNotIn("terraform/transit/", admin.read("sys/mounts"))
        self.assertEqual(admin.send("GET", "pki/roles/terraform")[0], 404)
        self.assertRaisesRegex(CommandFailed, "revoked", self.assert_certificate, certificate, f"www.{DOMAIN}")

    def test_requests_of_cert_manager(self):
        audience, account = "vault://shop/vault-issuer", "shop/cert-manager"
        jwt = service_account_jwt(cluster, "shop", audience, account)
        flags = ["--identity-provider", "shop", "--service-account", account, "--audience", audience]
        self.login_role("cert-manager", *flags, role="certificate-requester")
        anonymous, names = admin.using(), [f"shop.{DOMAIN}", f"www.shop.{DOMAIN}"]
        self.assertEqual(anonymous.send("GET", "sys/health")[0], 200)
        token = anonymous.write("auth/kubernetes/login", role="cert-manager", jwt=jwt)["client_token"]
        csr = make_csr(cluster, f"subjectAltName=DNS:{names[0]},DNS:{names[1]}", subject=f"/CN={names[0]}")
        request = {"common_name": names[0], "alt_names": ",".join(names), "ip_sans": "", "uri_sans": ""}
        request |= {"ttl": "2160h0m0s", "csr": csr.read_text(), "exclude_cn_from_sans": "true"}
        status, reply = admin.using(token).send("POST", "pki/sign/web", request, {"X-Vault-Namespace": ""})
        self.assertEqual(status, 200, reply)
        self.assert_certificate(reply["data"]["certificate"], names[1])
        self.assertEqual(reply["data"]["ca_chain"], [reply["data"]["issuing_ca"]])
        # The role allows less than the 90 days that cert-manager asks for.
        self.assertAlmostEqual(reply["data"]["expiration"], time.time() + 72 * 3600, delta=600)
        self.assertTrue(reply["warnings"])

    def test_size_limits(self):
        admin.write("apps/keys/large", derived=True)
        for field, limit in [("plaintext", 1 << 20), ("associated_data", 1 << 20), ("context", (768 << 10) - 6)]:
            request = {"plaintext": TEXT, "context": TEXT, field: b64(bytes(limit + 1))}
            self.assertEqual(admin.send("PUT", "apps/encrypt/large", request)[0], 400, field)
            request[field] = b64(bytes(limit))
            request["ciphertext"] = admin.write("apps/encrypt/large", **request)["ciphertext"]
            plaintext = request.pop("plaintext")
            self.assertEqual(admin.write("apps/decrypt/large", **request), {"plaintext": plaintext})
        rows = [{"plaintext": b64(f"row {number}"), "context": TEXT} for number in range(10_001)]
        self.assertEqual(admin.send("PUT", "apps/encrypt/large", {"batch_input": rows})[0], 400)
        results = admin.write("apps/encrypt/large", batch_input=rows[1:])["batch_results"]
        batch = [{"ciphertext": result["ciphertext"], "context": TEXT} for result in results]
        results = admin.write("apps/decrypt/large", batch_input=batch)["batch_results"]
        self.assertEqual([result["plaintext"] for result in results], [row["plaintext"] for row in rows[1:]])

    def test_every_node_sees_a_write_at_once(self):
        _, login = self.approle("spread")
        for number, writer in enumerate(nodes):
            mount, others = f"spread-{number}", itertools.cycle(node for node in nodes if node is not writer)
            key = f"{mount}/keys/k"
            writer.write(f"sys/mounts/{mount}", type="transit")
            next(others).write(key)
            for version in range(1, 5):
                token = writer.using().write("auth/approle/login", **login)["client_token"]
                ciphertext = writer.write(f"{mount}/encrypt/k", plaintext=TEXT)["ciphertext"]
                self.assertEqual(ciphertext[:9], f"vault:v{version}:")
                reader = next(others).using(token)
                self.assertEqual(reader.write(f"{mount}/decrypt/k", ciphertext=ciphertext)["plaintext"], TEXT)
                writer.write(f"{key}/rotate")
                rewrapped = next(others).write(f"{mount}/rewrap/k", ciphertext=ciphertext, key_version=version + 1)
                self.assertEqual(rewrapped["key_version"], version + 1)
                self.assertEqual(next(others).read(key)["latest_version"], version + 1)
            # A name that is used again must not reach the deleted key.
            writer.write(f"{key}/config", deletion_allowed=True)
            next(others).read(key, "DELETE")
            writer.write(key)
            self.assertEqual(next(others).write(f"{mount}/encrypt/k", plaintext=TEXT)["key_version"], 1)


class Logins(VaultTest):
    @classmethod
    def setUpClass(cls):
        admin.write("apps/keys/logins")

    def login(self, server, *arguments):
        """Logs in with the vault CLI, and returns the token after every node has accepted it."""
        token = server.run("vault", *arguments).strip()
        self.assert_encrypt(token, "logins", 200)
        return token

    def test_jwt_and_kubernetes(self):
        jwt = service_account_jwt(cluster, "ci", "chancery", "ci/deploy")
        of_ci = ["--identity-provider", "ci", "--audience", "chancery"]
        self.login_role("by-claim", *of_ci, "--require-claim", "sub=*:ci:deploy")
        self.login_role("by-account", *of_ci, "--service-account", "ci/deploy")
        update = '"$0" auth login-role update by-account --token-ttl 30m 2>&1'
        self.assertIn("TokenReview", run("sh", "-c", update, tools.chancery(), env=cluster.cli_environment()))
        wrong = [service_account_jwt(cluster, "ci", "other", "ci/deploy")]
        wrong.append(service_account_jwt(cluster, "ci", "chancery", "ci/other"))
        wrong.append(f"{jwt.rpartition('.')[0]}.{wrong[0].rpartition('.')[2]}")
        for path, role in [("auth/jwt/login", "by-claim"), ("auth/kubernetes/login", "by-account")]:
            self.login(admin.using(), "write", "-field=token", path, f"role={role}", f"jwt={jwt}")
            for each in wrong:
                self.assertEqual(admin.using().send("POST", path, {"role": role, "jwt": each})[0], 400)

    def test_cert_with_an_svid(self):
        socket, files = cluster.add_agent("host"), admin.new_directory()
        self.addCleanup(cluster.agents["host"].stop)
        cluster.cli("entry", "create", "billing", "--parent", "agents/host", "--selector", f"unix:uid:{os.getuid()}")
        cluster.cli("role", "grant", spiffe_id("billing"), "key-user", "--namespace", "default")
        wait_for("the SVID", lambda: cluster.cli("agent", "svid", "fetch", "--socket", socket, "--out", files) or True)
        certificate, key = files / "svid.pem", files / "key.pem"
        flags = ["-method=cert", "-token-only", f"-client-cert={certificate}", f"-client-key={key}"]
        token = self.login(admin.using(), "login", *flags)
        # The certificate logs in, but does not replace the token.
        self.assertEqual(admin.using(certificate=(certificate, key)).send("GET", "auth/token/lookup-self")[0], 403)
        cluster.cli("security", "identity", "quarantine", "billing")
        self.assert_encrypt(token, "logins", 403)

    def test_cert_with_an_enrolled_key(self):
        certificate, key = (admin.new_directory() / name for name in ("cert.pem", "key.pem"))
        run("openssl", "req", "-x509", *P256, "-nodes", "-subj", "/CN=script", "-keyout", key, "-out", certificate)
        self.assertEqual(admin.using(certificate=(certificate, key)).send("POST", "auth/cert/login")[0], 400)
        public_key = x509(certificate, "-pubkey")
        cluster.cli(
            "auth", "operator", "enroll", "script", "--role", "key-user", "--namespace", "default", input=public_key
        )
        flags = ["-method=cert", "-token-only", f"-client-cert={certificate}", f"-client-key={key}"]
        self.login(admin.using(), "login", *flags)
        # Java's vault-java-driver offers only this version.
        client = admin.using(certificate=(certificate, key), max_tls=ssl.TLSVersion.TLSv1_2)
        self.assert_encrypt(client.write("auth/cert/login")["client_token"], "logins", 200)

    def test_renewal_and_child_tokens(self):
        _, login = self.approle("parent", "--token-ttl", "10m", "--token-max-ttl", "1h")
        self.assertEqual(admin.using().send("POST", "auth/approle/login", login | {"secret_id": "x" * 36})[0], 400)
        fields = [f"{name}={value}" for name, value in login.items()]
        parent = admin.using(self.login(admin.using(), "write", "-field=token", "auth/approle/login", *fields))
        parent.run("vault", "token", "renew", "-increment=24h")
        self.assertAlmostEqual(parent.read("auth/token/lookup-self")["ttl"], 3600, delta=TIMEOUT)
        child = self.login(parent, "token", "create", "-ttl=5m", "-field=token")
        self.assertNotEqual(admin.using(child).send("POST", "auth/token/create")[0], 200)
        parent.run("vault", "token", "revoke", "-self")
        for token in (parent.token, child):
            self.assert_encrypt(token, "logins", 403)

    def test_periodic_token(self):
        self.login_role("periodic")
        client = admin.using(cluster.cli("auth", "login-role", "create-token", "periodic", "--period", "1h").strip())
        client.run("vault", "token", "renew", "-increment=24h")
        token = client.read("auth/token/lookup-self")
        self.assertEqual((token["period"], token["renewable"]), (3600, True))
        self.assertAlmostEqual(token["ttl"], 3600, delta=TIMEOUT)

    def test_fixed_token(self):
        principal = self.login_role("fixed")
        token = cluster.cli("auth", "login-role", "create-token", "fixed", "--ttl", "365d").strip()
        self.assertGreater(admin.using(token).read("auth/token/lookup-self")["ttl"], 364 * 24 * 3600)
        check = vault_clients.sops(admin, "apps", "logins")
        check(admin.using(token))
        cluster.cli("security", "identity", "revoke", principal)
        self.assertRaisesRegex(CommandFailed, "Code: 403", check, admin.using(token))


class Controls(VaultTest):
    """Each test has its own key and AppRole, both with the name `self.name`."""

    def setUp(self):
        self.name = self.id().rpartition(".test_")[2].replace("_", "-")
        admin.write(f"apps/keys/{self.name}")
        self.key = cluster.json("key", "list", "--filter", f'vault_name = "apps/{self.name}"')[0]["name"]
        self.principal, self.credentials = self.approle(self.name)
        self.login = admin.using().write("auth/approle/login", **self.credentials)
        self.assert_status(200)

    def assert_status(self, status):
        self.assert_encrypt(self.login["client_token"], self.name, status)

    def test_forbid(self):
        rule = f'forbid (principal == Workload::"{self.principal}", action == Action::"Encrypt", resource);'
        cluster.cli("apply", cluster.write("no-encrypt.cedar", rule))
        self.assert_status(403)
        self.assert_audited(self.principal, "Encrypt", "deny")
        # Other calls still work, and no other route encrypts.
        caller = admin.using(self.login["client_token"])
        ciphertext = admin.write(f"apps/encrypt/{self.name}", plaintext=TEXT)["ciphertext"]
        self.assertEqual(caller.write(f"apps/decrypt/{self.name}", ciphertext=ciphertext)["plaintext"], TEXT)
        self.assertEqual(caller.send("PUT", f"apps/encrypt/{self.name}", {"batch_input": [{"plaintext": ""}]})[0], 403)

    def test_disabled_key(self):
        cluster.cli("key", "disable", self.key)
        self.assert_status(400)
        self.assert_audited(self.principal, "Encrypt", "fail")
        cluster.cli("key", "enable", self.key)
        self.assert_status(200)

    def test_revoked_login(self):
        cluster.cli("auth", "token", "revoke", self.login["accessor"])
        self.assert_status(403)

    def test_rate_limit(self):
        cluster.cli("namespace", "update", "default", "--limit", "principal_calls_per_second=1")
        self.addCleanup(cluster.cli, "namespace", "update", "default", "--limit", "principal_calls_per_second=default")
        caller, batch = nodes[0].using(self.login["client_token"]), {"batch_input": [{"plaintext": TEXT}] * 30}
        wait_for("status 429", lambda: caller.send("PUT", f"apps/encrypt/{self.name}", batch)[0] == 429)
        wait_for("the limit to refill", lambda: caller.send("PUT", f"apps/encrypt/{self.name}", batch)[0] == 200)

    def test_quarantine(self):
        cluster.cli("security", "identity", "quarantine", self.principal)
        self.assert_status(403)
        self.assertEqual(admin.using().send("POST", "auth/approle/login", self.credentials)[0], 400)
        cluster.cli("security", "identity", "release", self.principal)
        self.login = admin.using().write("auth/approle/login", **self.credentials)
        self.assert_status(200)

    def test_audit(self):
        caller = admin.using(self.login["client_token"])
        ciphertext = caller.write(f"apps/encrypt/{self.name}", plaintext=TEXT)["ciphertext"]
        caller.write(f"apps/decrypt/{self.name}", ciphertext=ciphertext)
        self.assertEqual(caller.send("POST", f"apps/keys/{self.name}/rotate")[0], 403)
        for action, outcome in [("Encrypt", "allow"), ("Decrypt", "allow"), ("RotateKey", "deny")]:
            self.assert_audited(self.principal, action, outcome)
        logged = cluster.cli("audit", "search", "--limit", "1000", "-o", "json")
        logged += "".join(node.process.log.read_text() for node in cluster.nodes)
        for secret in (TEXT, caller.token, self.credentials["secret_id"]):
            self.assertNotIn(secret, logged)
        cluster.cli("audit", "verify")

    def test_denial_hides_what_exists(self):
        cluster.cli("namespace", "create", "other")
        cluster.cli("cluster", "mount", "create", "other", "--namespace", "other")
        admin.write("other/keys/present")
        body = {"plaintext": TEXT, "input": TEXT, "ciphertext": f"vault:v1:{TEXT}", "signature": f"vault:v1:{TEXT}"}
        writes = ["encrypt/{}", "decrypt/{}", "rewrap/{}", "datakey/wrapped/{}", "sign/{}", "verify/{}", "hmac/{}"]
        writes += ["keys/{}", "keys/{}/rotate", "keys/{}/config"]
        requests = [("GET", "keys/{}"), ("DELETE", "keys/{}"), *(("POST", path) for path in writes)]
        for (method, path), token in itertools.product(requests, [self.login["client_token"], ""]):
            paths = [f"other/{path.format(name)}" for name in ("present", "missing")]
            present, missing = (admin.using(token).send(method, each, body) for each in paths)
            self.assertEqual((present[0], present), (403, missing), f"{method} {path}")


def migrate(vault, command, *arguments):
    """Runs `chancery migrate vault`, and returns its items by their path in Vault."""
    env = cluster.cli_environment() | vault.environment()
    output = run(tools.chancery(), "migrate", "vault", command, *arguments, "-o", "json", env=env, timeout=3 * TIMEOUT)
    return {item["path"]: item for item in json.loads(output)}


class LiveMove(VaultTest):
    def test_move_and_back(self):
        step("fill a Vault")
        vault = start_vault(cluster)
        balancer = LoadBalancer(cluster, vault)
        ca_file = cluster.write("both.pem", f"{vault.ca_file.read_text()}\n{admin.ca_file.read_text()}")
        old, new = (Server(balancer.address, ca_file, server.token) for server in (vault, admin))
        fill(vault, "legacy")
        # Version 1 is trimmed, version 2 is below the minimum, and versions 3 and 4 are in use.
        self.rotate_all(vault)
        archived = self.protect(vault)
        self.rotate_all(vault)
        stored = self.protect(vault)
        self.rotate_all(vault)
        stored += self.protect(vault)
        for name in KEYS:
            vault.write(f"legacy/keys/{name}/config", min_decryption_version=3, min_encryption_version=3)
            vault.write(f"legacy/keys/{name}/trim", min_available_version=2)
        checks = [client(old, "legacy", client.__name__) for client in vault_clients.ALL]
        application, secret_id = self.start_application(old)
        self.wait_for_jobs(application, "Vault")

        step("plan, apply and verify")
        plan = migrate(vault, "plan", "--namespace", "moved")
        self.assertEqual({plan[f"legacy/{name}"]["action"] for name in KEYS}, {"create"})
        self.assertEqual(plan["secret"]["action"], "skip")
        self.assertFalse(vault.read("legacy/keys/orders")["exportable"])
        self.assertNotIn("legacy/", admin.read("sys/mounts"))
        moved = migrate(vault, "apply", "--namespace", "moved", "--yes")
        cluster.cli(
            "auth", "login-role", "create-secret-id", moved["auth/approle/orders"]["target"], "--import", secret_id
        )
        vault.write("legacy/keys/orders/rotate")
        self.wait_for_jobs(application, "Vault")
        self.assertRaisesRegex(CommandFailed, "exited with 7", migrate, vault, "verify", "legacy/orders")
        newer = vault.write("legacy/encrypt/orders", plaintext=TEXT)
        self.assertIn("has not been imported", admin.send("POST", "legacy/decrypt/orders", newer)[1]["errors"][0])
        again = migrate(vault, "apply", "--namespace", "moved", "--yes")
        changed = [path for path, item in again.items() if item["action"] in ("create", "update")]
        self.assertEqual(changed, ["legacy/orders"])
        migrate(vault, "verify")

        step("switch the address to Chancery")
        balancer.point_to(*nodes)
        self.wait_for_jobs(application, "Chancery")
        self.assert_usable(new, stored)
        for check in checks:
            check(new)
        for path, request, _ in archived:
            self.assertEqual(new.send("POST", path, request)[0], 400, path)
        self.assertEqual(new.send("POST", "legacy/keys/orders/rotate")[0], 400)
        written = self.protect(new)
        # An application can look rows up by these, so they must be equal.
        self.assertEqual(self.deterministic(written), self.deterministic(self.protect(vault)))
        checks += [client(new, "legacy", client.__name__) for client in vault_clients.ALL]

        step("switch back")
        balancer.point_to(vault)
        self.wait_for_jobs(application, "Vault")
        self.assert_usable(old, written)
        for check in checks:
            check(old)

        step("restart the nodes, switch again, and finish")
        for node in cluster.nodes:
            node.restart()
        balancer.point_to(*nodes)
        self.wait_for_jobs(application, "Chancery")
        migrate(vault, "finish")
        self.assertEqual(new.write("legacy/keys/orders/rotate")["latest_version"], 3)
        self.wait_for_jobs(application, "Chancery")
        application.child.stdin.close()
        self.assertEqual(application.child.wait(TIMEOUT), 0, application.log.read_text()[-2000:])
        for name in KEYS:
            new.write(f"legacy/keys/{name}/config", min_decryption_version=2)
        self.assert_usable(new, archived)

    def test_migrated_role_keeps_its_access(self):
        vault = start_vault(cluster)
        vault.write("sys/mounts/jobs", type="transit")
        old = vault.write("jobs/encrypt/Rows", plaintext=TEXT)["ciphertext"]
        rules = [f'path "jobs/{path}" {{ capabilities = ["update"] }}' for path in ("rewrap/*", "random")]
        vault.write("sys/policies/acl/rewrapper", policy="\n".join(rules))
        vault.write("sys/auth/batch", type="approle")
        vault.write("auth/batch/role/rewrapper", token_policies="rewrapper")
        self.assertRaisesRegex(CommandFailed, "--yes", migrate, vault, "apply")
        self.assertNotIn("jobs/", admin.read("sys/mounts"))
        role = migrate(vault, "apply", "--namespace", "jobs", "--yes")["auth/batch/rewrapper"]["target"]
        role_id = vault.read("auth/batch/role/rewrapper/role-id")["role_id"]
        secret_id = cluster.cli("auth", "login-role", "create-secret-id", role).strip()
        job = nodes[0].using(admin.write("auth/batch/login", role_id=role_id, secret_id=secret_id)["client_token"])
        job.write("jobs/rewrap/Rows", ciphertext=old)
        job.write("jobs/rewrap/Later", ciphertext=nodes[0].write("jobs/encrypt/Later", plaintext=TEXT)["ciphertext"])
        self.assertEqual(job.send("POST", "jobs/decrypt/Rows", {"ciphertext": old})[0], 403)
        self.assertEqual(job.send("POST", "jobs/encrypt/Rows", {"plaintext": TEXT})[0], 403)
        self.assertEqual(job.send("POST", "jobs/rewrap/Rows", {})[0], 400)
        _, reply = job.send("POST", "jobs/random", b"bytes=3&format=hex", {"Content-Type": FORM})
        self.assertRegex(reply["data"]["random_bytes"], "^[0-9a-f]{6}$")

        # The destruction of the wrapping key must not prevent later imports.
        cluster.cli("key", "destroy", "vault-migration", "--namespace", "jobs", "--force")
        vault.write("jobs/keys/Rows/rotate")
        self.assertEqual(migrate(vault, "apply", "jobs/Rows", "--yes")["jobs/Rows"]["action"], "update")
        # A native rewrap to an imported version would need Decrypt.
        self.assertEqual(job.write("jobs/rewrap/Rows", ciphertext=old)["key_version"], 2)

        migrate(vault, "finish", "jobs/Rows")
        self.assertEqual(migrate(vault, "finish", "jobs/Rows")["jobs/Rows"]["action"], "unchanged")
        vault.write("jobs/keys/Rows/rotate")
        self.assertRaises(CommandFailed, migrate, vault, "apply", "jobs/Rows", "--yes")
        for reason in ("Vault created v3", "check values for v3 differ"):
            with self.assertRaises(CommandFailed) as caught:
                migrate(vault, "finish", "jobs/Rows")
            self.assertIn(reason, caught.exception.done.stdout)
            nodes[0].write("jobs/keys/Rows/rotate")

    def rotate_all(self, server):
        for name in KEYS:
            server.write(f"legacy/keys/{name}/rotate")

    def protect(self, server):
        """Uses every key in every way. Returns the path, the request and the reply that check each result."""
        results = []
        for name, key in KEYS.items():
            context = {"context": b64("tenant 7")} if key.get("derived") else {}
            if key["type"] in AEAD + RSA:
                bound = key["type"] in AEAD and "convergent_encryption" not in key
                for options in [context, *([context | {"associated_data": b64("row 7")}] if bound else [])]:
                    text = server.write(f"legacy/encrypt/{name}", plaintext=TEXT, **options)["ciphertext"]
                    results.append((f"legacy/decrypt/{name}", options | {"ciphertext": text}, {"plaintext": TEXT}))
            if key["type"] in ["ed25519", *ECDSA, *RSA]:
                other = {"signature_algorithm": "pkcs1v15", "hash_algorithm": "sha2-512", "marshaling_algorithm": "jws"}
                for options in [context, *([other] if key["type"] != "ed25519" else [])]:
                    request = options | {"input": TEXT}
                    request["signature"] = server.write(f"legacy/sign/{name}", **request)["signature"]
                    results.append((f"legacy/verify/{name}", request, {"valid": True}))
            hmac = server.write(f"legacy/hmac/{name}", input=TEXT)["hmac"]
            results.append((f"legacy/verify/{name}", {"input": TEXT, "hmac": hmac}, {"valid": True}))
        return results

    def deterministic(self, results):
        return [each for each in results if "hmac" in each[1] or re.search("Convergent|ed25519", each[0])]

    def assert_usable(self, server, results):
        for path, request, expected in results:
            self.assertEqual(server.write(path, **request), expected, path)

    def start_application(self, vault):
        """Starts a program whose policy allows only the key `orders`. Returns it and the file of its secret ID."""
        vault.write("legacy/keys/orders")
        rules = [f'path "legacy/{each}/orders" {{ capabilities = ["update"] }}' for each in ("encrypt", "decrypt")]
        vault.write("sys/policies/acl/orders", policy="\n".join(rules))
        vault.write("sys/auth/approle", type="approle")
        vault.write("auth/approle/role/orders", token_policies="orders", token_ttl="1h")
        role_id = vault.read("auth/approle/role/orders/role-id")["role_id"]
        secret_id = vault.write("auth/approle/role/orders/secret-id")["secret_id"]
        command = [vault_tools.python()[0], tools.WORKLOADS / "vault/application.py", "legacy", "orders"]
        options = {"env": vault.using().environment(), "stdin": subprocess.PIPE}
        application = cluster.spawn("application", [*command, role_id, secret_id], **options)
        self.addCleanup(application.stop)
        file = cluster.write("secret-id", secret_id)
        file.chmod(0o600)
        return application, file

    def wait_for_jobs(self, application, server):
        """Waits until three more jobs have run on `server`."""

        def count():
            application.assert_running()
            versions = application.log.read_text().splitlines()
            return sum(("chancery" in version) == (server == "Chancery") for version in versions)

        wanted = count() + 3
        wait_for(f"the application to use {server}", lambda: count() >= wanted)


class Differential(VaultTest):
    """Compares the cluster with a Vault that has the same transit keys, a CA and an AppRole."""

    @classmethod
    def setUpClass(cls):
        vault = cls.vault = start_vault(cluster)
        fill(vault, "transit")
        for name in KEYS:
            for _ in range(2):
                vault.write(f"transit/keys/{name}/rotate")
            vault.write(f"transit/keys/{name}/config", min_decryption_version=2)
        migrate(vault, "apply", "transit", "--namespace", "compared", "--yes")
        migrate(vault, "finish", "transit")
        vault.write("sys/mounts/pki", type="pki")
        vault.write("pki/root/generate/internal", common_name="Apps Root", key_type="ec", ttl="700h")
        vault.write("pki/roles/web", **WEB_ROLE)
        for method in ("approle", "cert", "jwt", "kubernetes"):
            vault.write(f"sys/auth/{method}", type=method)

    def test_every_difference_is_in_the_reference(self):
        seed = int(os.environ.get("VAULT_SEED", 1))
        comparison = Comparison(self.vault, admin, seed)
        for _ in range(1000):
            comparison.use_key()
        for number in range(60):
            comparison.manage_key(number)
        csr = make_csr(cluster, subject=f"/CN=csr.{DOMAIN}").read_text()
        for _ in range(100):
            comparison.request_certificate(DOMAIN, csr)
        self.compare_stored_data(comparison)
        self.compare_other_routes(comparison)
        self.compare_tokens(comparison)

        statuses = collections.Counter(status // 100 for status in comparison.statuses)
        step(f"Vault accepted {statuses[2]} of {len(comparison.statuses)} requests")
        self.assertGreater(min(statuses[2], statuses[4]), len(comparison.statuses) / 5)
        section = REFERENCE.read_text().partition("## Differences in replies")[2].partition("\n## ")[0]
        self.assertEqual(re.findall(r"^\| \*\*(.*?)\*\*", section, re.MULTILINE), list(DIFFERENCES))
        unlisted = [each for each in comparison.differences if not any(is_it(each) for is_it in DIFFERENCES.values())]
        self.assertEqual(len(unlisted), 0, "\n".join(["not in the reference:", *map(str, unlisted[:20])]))

    def test_replies_have_the_same_bytes(self):
        def compare(line, body="", token=None, **options):
            line = line if " HTTP/" in line else f"{line} HTTP/1.1"
            servers = [server if token is None else server.using(token) for server in (self.vault, admin)]
            with self.subTest(line, body=body, token=token, **options):
                self.assertEqual(*(outline(exchange(server, line, body, **options)) for server in servers))

        key, text = "aes256-gcm96", json.dumps({"plaintext": TEXT})
        encrypt = f"POST /v1/transit/encrypt/{key}"
        for line in [encrypt, encrypt.replace("POST", "PUT"), f"{encrypt} HTTP/1.0", f"{encrypt}?unused=1"]:
            compare(line, text)
        for header in ["Expect: 100-continue", f"Content-Type: {FORM}", "Content-Type: text/plain", "Accept: text/html"]:
            compare(encrypt, text, headers=[header])
        compare(encrypt, f"{len(text):x}\r\n{text}\r\n0\r\n\r\n", headers=["Transfer-Encoding: chunked"])
        compare(encrypt, text, newline="\n")
        # Vault sometimes answers 500 to a client that has stopped sending, so only Chancery gets a half-close.
        expected = outline(exchange(self.vault, f"{encrypt} HTTP/1.0", text))
        self.assertEqual(outline(exchange(admin, f"{encrypt} HTTP/1.0", text, half_close=True)), expected)
        for token in ["", "wrong"]:
            compare(encrypt, text, token)
        ciphertext = self.vault.write(f"transit/encrypt/{key}", plaintext=TEXT)["ciphertext"]
        damaged = {"ciphertext": ciphertext[:-8] + "AAAAAAA="}
        for route, body in [
            (f"encrypt/{key}", {}),
            (f"encrypt/{key}", {"batch_input": [{"plaintext": TEXT}, {"plaintext": "!"}]}),
            (f"decrypt/{key}", {"ciphertext": ciphertext}),
            (f"decrypt/{key}", damaged),
            (f"decrypt/{key}", {"batch_input": [{"ciphertext": ciphertext}, damaged]}),
            (f"rewrap/{key}", {"ciphertext": ciphertext}),
            (f"datakey/plaintext/{key}", {}),
            ("sign/ed25519", {"input": TEXT}),
            ("sign/ed25519", {"batch_input": [{"input": TEXT}, {"input": "!"}]}),
            ("hmac/hmac", {"input": TEXT}),
            ("hmac/hmac", {"batch_input": [{"input": TEXT}]}),
            ("random", {}),
        ]:
            compare(f"POST /v1/transit/{route}", json.dumps(body))
        for request in ["HEAD sys/health", "GET sys/health", "GET sys/init", "GET sys/leader", "GET sys/seal-status"]:
            compare(request.replace(" ", " /v1/"), token="")
        requests = ["LIST pki/roles", "LIST pki/roles/", "GET pki/roles?list=true", "GET pki/roles/?list=1"]
        requests += ["GET pki/ca/pem", "GET pki/roles/missing", "DELETE pki/roles/missing", "GET missing/keys/k"]
        requests += ["GET transit/keys", "OPTIONS transit/keys", "GET transit/keys/hmac"]
        for request in requests:
            compare(request.replace(" ", " /v1/"))
        self.assertIn("message authentication failed", admin.send("POST", f"transit/decrypt/{key}", damaged)[1]["errors"][0])
        # Vault refuses these.
        for line in ["HEAD /v1/transit/keys/hmac", "GET /v1/transit/keys/hmac/", "GET /v1//transit//keys/hmac"]:
            statuses = [exchange(server, f"{line} HTTP/1.1")[9] for server in (self.vault, admin)]
            self.assertEqual(statuses, ["4", "2"], line)

    def compare_stored_data(self, comparison):
        """Reads what Vault wrote with unusual options."""
        paddings = [{"signature_algorithm": "pkcs1v15"}, {"salt_length": "auto"}, {"salt_length": "hash"}]
        paddings.append({"salt_length": 20, "input": SALTED})
        for name, hash in itertools.product(["ecdsa-p384", "rsa-2048"], ["sha1", "sha3-224", *HASHES]):
            hmac = self.vault.write(f"transit/hmac/{name}/{hash}", input=TEXT)["hmac"]
            comparison.compare("POST", f"transit/verify/{name}/{hash}", {"input": TEXT, "hmac": hmac})
            for options in paddings if name in RSA else [{}]:
                request = {"input": TEXT} | options
                request["signature"] = self.vault.write(f"transit/sign/{name}/{hash}", **request)["signature"]
                comparison.compare("POST", f"transit/verify/{name}/{hash}", request)
                if request.pop("salt_length", None):
                    comparison.compare("POST", f"transit/verify/{name}/{hash}", request)
        convergent = {"context": TEXT, "associated_data": TEXT}
        for name, options in [("rsa-2048", {"padding_scheme": "pkcs1v15"}), ("Convergent.aes256-gcm96", convergent)]:
            ciphertext = self.vault.write(f"transit/encrypt/{name}", plaintext=TEXT, **options)["ciphertext"]
            comparison.compare("POST", f"transit/decrypt/{name}", options | {"ciphertext": ciphertext})

    def compare_other_routes(self, comparison):
        for name in KEYS:
            comparison.compare("GET", f"transit/keys/{name}")
        comparison.compare("GET", f"transit/keys/Derived_ed25519?context={b64('row')}")
        bodies = [None, {"format": "hex"}, {"bytes": "x"}]
        for path, body in itertools.product(["", "/16", "/platform/64", "/0"], bodies):
            comparison.compare("POST", f"transit/random{path}", body, keep_length)
        for body in [b"", b"{", b"[]", b"null", b'{"plaintext": "", "unknown": 1}', b'{"batch_input": []}']:
            comparison.compare("POST", "transit/encrypt/aes256-gcm96", body, keep_shapes)
        for path in ["transit/keys/missing", "transit/encrypt/hmac", "transit/keys", "missing/keys/k"]:
            comparison.compare("GET", path)
        reads = ["sys/health", "sys/health?standbyok=true&activecode=299", "sys/init", "sys/leader", "sys/seal-status"]
        reads += ["sys/mounts/transit", "sys/mounts/transit/tune", "sys/mounts/missing", "transit/config/keys"]
        reads += ["transit/cache-config", "pki/config/cluster", "pki/config/urls"]
        reads += ["pki/ca", "pki/ca/pem", "pki/ca_chain", "pki/cert/ca", "pki/crl/pem", "pki/roles/web", "pki/roles/no"]
        for path, tokens in itertools.product(reads, [None, ("", "")]):
            comparison.compare("GET", path, None, keep_shapes, tokens)
        for method, body in [("POST", {"type": "transit"}), ("POST", {"type": "transit"}), *[("DELETE", None)] * 2]:
            comparison.compare(method, "sys/mounts/listed", body)
            for request in ["LIST listed/keys", "POST listed/keys/k", "GET listed/keys?list=true"]:
                comparison.compare(*request.split(), None, keep_shapes)

    def compare_tokens(self, comparison):
        _, login = self.approle("compared")
        self.vault.write("auth/approle/role/compared", role_id=login["role_id"])
        self.vault.write("auth/approle/role/compared/custom-secret-id", secret_id=login["secret_id"])
        for body in [login, login | {"secret_id": "wrong"}, login | {"role_id": "wrong"}, {}]:
            comparison.compare("POST", "auth/approle/login", body, keep_shapes, ("", ""))
        tokens = [server.using().write("auth/approle/login", **login)["client_token"] for server in (self.vault, admin)]
        comparison.compare("POST", "auth/token/create", {"ttl": "10m"}, keep_shapes)
        for request in ["GET lookup-self", "PUT renew-self", "PUT revoke-self", "GET lookup-self", "PUT renew-self"]:
            method, route = request.split()
            comparison.compare(method, f"auth/token/{route}", None, keep_shapes, tokens)

    def test_every_route_is_in_the_reference(self):
        rows = re.findall(r"^\| (`.*?) \| (Supported|Different|Absent) \|", REFERENCE.read_text(), re.MULTILINE)
        routes = [(route, status) for cell, status in rows for route in re.findall("`(.*?)`", cell)]
        # A word in capitals is one segment, brackets enclose an optional part, and `*` is any text.
        syntax = {r"[A-Z]{2,}": "[^/]+", r"\*": ".*"}
        patterns = []
        for route, status in routes:
            pattern = route.replace("[", "(").replace("]", ")?")
            for symbol, meaning in syntax.items():
                pattern = re.sub(symbol, meaning, pattern)
            patterns.append((pattern, status))
        values = {"{issuer_ref}": "default", "{plaintext}": "wrapped", "{serial}": "01"}
        wrong = []
        for template, operations in self.vault.send("GET", "sys/internal/specs/openapi")[1]["paths"].items():
            path = re.sub(r"{\w+}", lambda name: values.get(name[0], "unknown"), template).strip("/")
            listed = next((status for pattern, status in patterns if re.fullmatch(pattern, path)), "not listed")
            method = "LIST" if template.endswith("/") else "GET" if "get" in operations else "POST"
            caller = admin.using(admin.write("auth/token/create")["client_token"]) if "revoke-self" in path else admin
            status, reply = caller.send(method, path)
            is_absent = status in (400, 404) and re.match(r"unsupported path: \S+ \S", "".join(reply["errors"]))
            if listed not in (["Absent"] if is_absent else ["Supported", "Different"]):
                wrong.append(f"{method} {path} is {listed}, and got {status} {reply}"[:300])
        self.assertEqual(len(wrong), 0, "\n".join(wrong))
