"""`chancery migrate vault`: what `plan` promises, a move under approval rules, and a move from OpenBao."""

import json
import os
import re
import unittest

from harness import tools, vault_tools
from harness.cluster import ClusterCase
from harness.pki import P256
from harness.process import TIMEOUT, CommandFailed, free_port, run, step, wait_for
from harness.vault import KEYS, Server, b64, start_vault

TEXT = b64("4111 1111 1111 1111")
CONVERGENT = {"derived": True, "convergent_encryption": True}


class MoveCase(ClusterCase):
    """Has one node, whose Vault port is `new`."""

    @classmethod
    def prepare(cls):
        cluster = cls.cluster
        cluster.vault_api = True
        cluster.init()
        ca_file = cluster.write("ca.pem", cluster.cli("ca", "root"))
        cls.new = Server(cluster.nodes[0].vault, ca_file, cluster.cli("auth", "token", "create", "--ttl", "2h").strip())

    def migrate(self, env, *arguments, fails=False):
        """Runs `chancery migrate vault`, which must succeed unless it `fails`, and returns its output."""
        env = self.cluster.cli_environment() | env
        try:
            output = run(tools.chancery(), "migrate", "vault", *arguments, env=env, timeout=3 * TIMEOUT)
        except CommandFailed as failure:
            self.assertTrue(fails and failure.done.stdout, failure)
            return failure.done.stdout
        self.assertFalse(fails, output)
        return output

    def actions(self, *arguments, **options):
        items = json.loads(self.migrate(*arguments, "-o", "json", **options))
        return {f"{item['kind']} {item['path']}": item["action"] for item in items}


class PlanAndApply(MoveCase):
    def test_one_apply_does_what_plan_said(self):
        cluster, vault = self.cluster, start_vault(self.cluster)
        for mount in ("root", "pki_int"):
            vault.write(f"sys/mounts/{mount}", type="pki", config={"max_lease_ttl": "87600h"})
        root = vault.write("root/root/generate/internal", common_name="Root", key_type="ec", ttl="87600h")
        csr = vault.write("pki_int/intermediate/generate/internal", common_name="Issuing", key_type="ec")["csr"]
        signed = vault.write("root/root/sign-intermediate", csr=csr, ttl="43800h", format="pem_bundle")
        vault.write("pki_int/intermediate/set-signed", certificate=signed["certificate"])
        role = {"key_type": "ec", "max_ttl": "72h", "allow_bare_domains": True, "allow_subdomains": True}
        vault.write("pki_int/roles/any", allow_any_name=True, **role)
        client = {"enforce_hostnames": False, "server_flag": False}
        vault.write("pki_int/roles/client", allow_any_name=True, **client, **role)
        vault.write("pki_int/roles/web", allowed_domains="shop.example,10.0.0.5,ops@shop.example", **role)
        # Only the cluster knows that this is shorter than a certificate may last.
        vault.write("pki_int/roles/brief", allowed_domains="shop.example", **role | {"max_ttl": "10s"})
        vault.write("sys/mounts/transit", type="transit")
        keys = {"cards": {}, "lookup": CONVERGENT, "signer": {"type": "ed25519"}}
        for name, options in keys.items():
            vault.write(f"transit/keys/{name}", **options)
        env, manifests = vault.environment(), cluster.directory / "moved"

        step("plan")
        planned = self.actions(env, "plan", fails=True)
        self.assertEqual([name for name, action in planned.items() if action == "fail"], ["pki-role pki_int/brief"])
        text = self.migrate(env, "plan", fails=True)
        self.assertRegex(text, r"(?s)\Acreate: .*\nFix first:\n  1\. pki_int/brief\n.*\nKeep Vault for:\n")
        self.assertIn("an owner of every DNS name under shop.example.", text)
        self.assertLess(len(text.splitlines()), 45, text)
        self.assertEqual(cluster.json("cluster", "mount", "list"), [])
        self.assertFalse(vault.read("transit/keys/cards")["exportable"])

        step("apply")
        self.assertEqual(self.actions(env, "apply", "--yes", fails=True), planned)
        again = self.actions(env, "plan", "--exclude", "pki_int/brief")
        self.assertEqual(set(again.values()), {"unchanged", "skip"}, again)
        cluster.cli("cluster", "export", "--out", manifests)
        self.assertIn("shop.example", (manifests / "namespaces/default/certificate-profiles.yaml").read_text())
        cluster.cli("apply", manifests, "--check")
        for name in ("any", "web"):
            issued = self.new.write(f"pki_int/issue/{name}", common_name="www.shop.example")
            leaf, chain = (cluster.write(field, issued[field]) for field in ("certificate", "issuing_ca"))
            trusted = cluster.write("root.pem", root["certificate"])
            run("openssl", "verify", "-trusted", trusted, "-untrusted", chain, leaf)
        _, reply = self.new.send("POST", "pki_int/issue/client", {"common_name": "broker.partner.example"})
        self.assertIn("no alternative name", str(reply["warnings"]))

        step("finish")
        items = json.loads(self.migrate(env, "finish", "transit", "-o", "json"))
        advice = {item["path"]: " ".join(each["text"] for each in item.get("advice", [])).lower() for item in items}
        self.assertRegex(advice["transit/cards"], "rotate.*rewrap")
        self.assertNotIn("rotate", advice["transit/lookup"])
        self.assertNotIn("rewrap", advice["transit/signer"])


class ApplyRestrictions(MoveCase):
    def test_repeated_apply_keeps_restrictions(self):
        cluster, new, vault = self.cluster, self.new, start_vault(self.cluster)
        env, role = vault.environment(), {"key_type": "ec", "ttl": "1h", "allow_subdomains": True}
        # The first two paths give the same resource name.
        for mount in ("team/ca", "team-ca", "retired"):
            vault.write(f"sys/mounts/{mount}", type="pki")
            vault.write(f"{mount}/root/generate/internal", common_name=mount, key_type="ec")
            vault.write(f"{mount}/roles/web", allowed_domains="a.example", **role)
        vault.write("retired/issuer/default", usage="read-only,crl-signing")
        for name, domains in {"narrowed": "a.example,b.example", "followed": "a.example", "old": "c.example"}.items():
            vault.write(f"team-ca/roles/{name}", allowed_domains=domains, **role)
        vault.write("sys/mounts/rotating", type="transit")
        for name in ("daily", "hourly"):
            vault.write(f"rotating/keys/{name}", auto_rotate_period="24h")
        moved = self.actions(env, "apply", "--namespace", "kept", "--yes")
        self.assertEqual(moved["pki-role retired/web"], "skip")
        for mount in ("team/ca", "team-ca"):
            root = new.write(f"{mount}/issue/web", common_name="www.a.example")["ca_chain"][-1]
            self.assertEqual(root.strip(), vault.read(f"{mount}/cert/ca")["certificate"].strip())

        step("change both servers")
        new.write("team-ca/roles/narrowed", allowed_domains="a.example", **role)
        cluster.cli("namespace", "update", "kept", "--remove-dns-suffix", "b.example")
        vault.write("team-ca/roles/followed", allowed_domains="d.example", **role)
        vault.send("DELETE", "team-ca/roles/old")
        vault.write("rotating/keys/daily/config", auto_rotate_period=0)
        new.write("rotating/keys/hourly/config", auto_rotate_period="1h")
        verified = self.actions(env, "verify", fails=True)
        failed = {name.removeprefix("pki-role team-ca/") for name, action in verified.items() if action == "fail"}
        self.assertEqual(failed, {"followed", "narrowed", "old"})
        again = self.actions(env, "apply", "--yes", fails=True)
        changed = {name: action for name, action in again.items() if action not in ("unchanged", "skip")}
        expected = {"pki-role team-ca/followed": "update", "namespace namespaces/kept": "update"}
        self.assertEqual(changed, expected | {"pki-role team-ca/old": "fail"})
        self.assertEqual(new.read("team-ca/roles/narrowed")["allowed_domains"], ["a.example"])
        self.assertNotIn("b.example", cluster.json("namespace", "describe", "kept")["dns_suffixes"])
        self.assertEqual(new.read("rotating/keys/daily")["auto_rotate_period"], 86400)
        self.migrate(env, "verify", "--exclude", "team-ca/old", "--accept-wider", "team-ca/narrowed=role")
        self.assertRegex(self.migrate(env, "plan", "team-ca/narrowed"), "narrowed\n.*--overwrite")
        self.migrate(env, "apply", "team-ca/narrowed", "--overwrite", "team-ca/narrowed")
        new.write("team-ca/issue/narrowed", common_name="www.b.example")

        step("a deleted profile or mount stays deleted, and no key is imported twice")
        cluster.cli("ca", "profile", "delete", "followed", "--namespace", "kept")
        for mount in ("rotating", "team/ca"):
            cluster.cli("cluster", "mount", "delete", mount)
        vault.write("team-ca/roles/added", allowed_domains="a.example", **role)
        again = self.actions(env, "apply", "--exclude", "team-ca/old", fails=True)
        items = ["pki-role team-ca/followed", "pki-role team-ca/added", "mount rotating", "mount team/ca"]
        self.assertEqual([again[name] for name in items], ["skip", "create", "fail", "fail"])
        self.assertFalse({"rotating/", "team/ca/"} & new.read("sys/mounts").keys())
        again = self.actions(env, "apply", "--overwrite", "rotating", "--overwrite", "team/ca", fails=True)
        self.assertEqual([again["mount rotating"], again["key rotating/daily"]], ["create", "fail"])
        new.write("team/ca/issue/web", common_name="www.a.example")
        self.assertEqual(new.send("GET", "team-ca/roles/followed")[0], 404)
        cluster.cli("key", "update", "daily", "--vault-name", "rotating/daily", "--namespace", "kept")
        self.migrate(env, "apply", "rotating/daily", "team-ca/followed", "--overwrite", "team-ca/followed")
        new.write("team-ca/issue/followed", common_name="www.d.example")

    def test_key_that_stays_in_vault_is_not_created_again(self):
        vault, log = start_vault(self.cluster), self.cluster.directory / "partial.log"
        vault.write("sys/mounts/partial", type="transit")
        vault.write("sys/audit/file", type="file", options={"file_path": str(log)})
        env, producer = vault.environment(), vault.using(vault.write("auth/token/create")["client_token"])
        for name in ("moves", "stays"):
            producer.write(f"partial/encrypt/{name}", plaintext=TEXT)
        self.migrate(env, "apply", "--namespace", "partial", "--exclude", "partial/stays", "--yes")
        self.assertEqual(self.new.send("POST", "partial/encrypt/stays", {"plaintext": TEXT})[0], 403)
        self.new.write("partial/encrypt/new", plaintext=TEXT)
        producer.write("partial/encrypt/later", plaintext=TEXT)
        callers = json.loads(self.migrate(env, "verify", "--audit-log", log, "-o", "json", fails=True))["callers"]
        failing = set().union(*callers["auth/token/root"]["failures"].values())
        self.assertEqual(failing, {"POST partial/encrypt/stays", "POST partial/encrypt/later"})


class GuideTraffic(MoveCase):
    def test_preparation_is_left_out_but_other_administration_is_not(self):
        cluster, vault, log = self.cluster, start_vault(self.cluster), self.cluster.directory / "guide.log"
        for engine in ("transit", "pki"):
            vault.write(f"sys/mounts/{engine}", type=engine)
        vault.write("pki/root/generate/internal", common_name="Root", key_type="ec")
        vault.write("transit/keys/cards")
        vault.write("sys/policies/acl/app", policy='path "transit/encrypt/cards" { capabilities = ["update"] }')
        vault.write("sys/policies/acl/admin", policy='path "*" { capabilities = ["create", "read", "update", "sudo"] }')
        vault.write("sys/auth/userpass", type="userpass")
        vault.write("auth/userpass/users/ann", password="secret", token_policies="admin")
        app = vault.using(vault.write("auth/token/create", policies=["app"], period="24h")["client_token"])
        guide = (tools.REPOSITORY / "docs/operate/vault-migration.md").read_text()
        cluster.write("migrate.hcl", guide.partition("```hcl\n")[2].partition("```")[0])
        record, authorize = re.findall(r"(?s)```sh\s+(vault (?:audit enable|policy write) .*?)```", guide)

        def follow(script):
            """Returns the environment of the admin's shell after `script`."""
            script = script.replace("/var/log/vault/audit.log", str(log)) + "echo $VAULT_TOKEN"
            env = vault.environment() | {"PATH": f"{vault_tools.programs()}/bin:{os.environ['PATH']}"}
            return vault.using(run("bash", "-ec", script, env=env, cwd=cluster.directory).split()[-1]).environment()

        step("prepare Vault with a root token, and move")
        env = cluster.cli_environment() | follow(record + authorize)
        app.write("transit/encrypt/cards", plaintext=TEXT)
        output = run("sh", "-c", '"$0" migrate vault apply --yes 2>&1', tools.chancery(), env=env, timeout=3 * TIMEOUT)
        self.assertRegex(output, r"(?m)^applied \d+ configuration changes$")
        self.assertNotRegex(output, r"applied \d+ of")

        step("an admin who has no login role replaces the migration's token")
        env = follow("unset VAULT_TOKEN && vault login -method=userpass username=ann password=secret\n" + authorize)
        verify = [env, "verify", "--audit-log", log, "-o", "json"]
        report = json.loads(self.migrate(*verify))
        self.assertEqual(list(report["callers"]), ["auth/token/app"])
        self.assertEqual(list(report["left_out"]), ["auth/token/root", "auth/userpass/ann"])

        step("a program that writes policies with the same root token would break")
        vault.write("sys/policies/acl/tenant", policy="# Empty.")
        failures = json.loads(self.migrate(*verify, fails=True))["callers"]["auth/token/root"]["failures"]
        self.assertEqual(set().union(*failures.values()), {"POST sys/policies/acl/tenant"})
        self.migrate(*verify, "--exclude", "auth/token/root")
        self.assertRaisesRegex(AssertionError, "matches no caller", self.migrate, *verify, "--exclude", "auth/typo")


class MoveUnderApprovals(MoveCase):
    def test_one_approval_covers_the_configuration(self):
        cluster, vault = self.cluster, start_vault(self.cluster)
        for name in ("one", "two"):
            vault.write(f"sys/mounts/{name}", type="transit")
        old = vault.write("one/encrypt/cards", plaintext=TEXT)["ciphertext"]
        vault.write("sys/policies/acl/reader", policy='path "one/decrypt/*" { capabilities = ["update"] }')
        vault.write("sys/auth/approle", type="approle")
        vault.write("auth/approle/role/reader", token_policies="reader")
        key = cluster.cli("auth", "operator", "key", "create", "--dangerous-unencrypted-key", credentials="bob")
        cluster.cli("auth", "operator", "enroll", "bob", "--role", "admin", "--cluster-wide", input=key)
        cluster.cli("auth", "operator", "key", "join", "bob", *cluster._join_flags, credentials="bob")
        cluster.cli("role", "grant", "operators/root", "key-user", "--namespace", "default")
        cluster.cli("auth", "approval", "set-rules", "--required", 1)

        command = [tools.chancery(), "migrate", "vault", "apply", "--yes"]
        env = cluster.cli_environment() | vault.environment()
        rejected = cluster.spawn("rejected-move", command, env=env)
        (approval,) = wait_for("the request", lambda: cluster.json("auth", "approval", "list"))
        cluster.cli("auth", "approval", "delete", approval["name"], credentials="bob")
        self.assertNotEqual(rejected.child.wait(TIMEOUT), 0)
        self.assertEqual(cluster.json("auth", "approval", "list"), [], rejected.log.read_text())

        move, signed = cluster.spawn("move", command, env=env), []

        def sign_until_done():
            for name in {approval["name"] for approval in cluster.json("auth", "approval", "list")} - set(signed):
                change = cluster.json("auth", "approval", "describe", name)["change_sha256"]
                cluster.cli("auth", "approval", "approve", name, "--change", change, credentials="bob")
                signed.append(name)
            return move.child.poll() is not None

        wait_for("the move", sign_until_done, timeout=3 * TIMEOUT)
        self.assertEqual(move.child.returncode, 0, move.log.read_text())
        # The configuration, the wrapping key and the import.
        self.assertEqual(len(signed), 3, move.log.read_text())
        self.assertEqual(self.new.write("one/decrypt/cards", ciphertext=old)["plaintext"], TEXT)


@unittest.skipUnless("OPENBAO_BIN" in os.environ, "set OPENBAO_BIN to the bao program of an OpenBao release")
class OpenBao(MoveCase):
    @classmethod
    def prepare(cls):
        super().prepare()
        cluster, cls.program = cls.cluster, os.environ["OPENBAO_BIN"]
        # A certificate that is its own CA, as `openssl req -x509` makes it.
        certificate, key = cluster.directory / "bao.pem", cluster.directory / "bao.key"
        names = ["-subj", "/CN=bao", "-addext", "subjectAltName=IP:127.0.0.1"]
        run("openssl", "req", "-x509", *P256, "-nodes", *names, "-keyout", key, "-out", certificate)
        cls.old = old = Server(f"127.0.0.1:{free_port()}", certificate)
        listener = {"address": old.address, "tls_cert_file": str(certificate), "tls_key_file": str(key)}
        cls.audit_log = cluster.directory / "bao-audit.log"
        audit = [{"type": "file", "path": "file", "options": {"file_path": str(cls.audit_log)}}]
        settings = {"listener": [{"tcp": listener}], "storage": {"inmem": {}}, "audit": audit}
        config = cluster.write("bao.json", json.dumps(settings))
        process = cluster.spawn("bao", [cls.program, "server", f"-config={config}"])
        wait_for("OpenBao", lambda: process.assert_running() or old.send("GET", "sys/init")[0] == 200)
        _, seal = old.send("POST", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
        old.send("POST", "sys/unseal", {"key": seal["keys"][0]})
        old.token = seal["root_token"]
        wait_for("OpenBao to be unsealed", lambda: old.send("GET", "sys/mounts")[0] == 200)

    def environment(self, server, namespace=""):
        env = {name: value for name, value in server.environment().items() if not name.startswith("VAULT_")}
        return env | {"BAO_NAMESPACE": namespace}

    def bao(self, server, *arguments, namespace="", **options):
        return run(self.program, *arguments, env=self.environment(server, namespace), **options).strip()

    def test_namespaces_and_every_key_move(self):
        old, new, xchacha = self.old, self.new, {"type": "xchacha20-poly1305"}
        keys = {"x": xchacha, "x-derived": xchacha | {"derived": True}, "x-convergent": xchacha | CONVERGENT}
        old.write("sys/namespaces/team")
        old.write("team/sys/namespaces/pay")
        contents = {"team": KEYS | keys, "team/pay": keys}
        for namespace, wanted in contents.items():
            old.write(f"{namespace}/sys/mounts/transit", type="transit")
            for name, options in wanted.items():
                old.write(f"{namespace}/transit/keys/{name}", **options)
                old.write(f"{namespace}/transit/keys/{name}/rotate")
        self.assertEqual(self.actions(self.environment(old), "plan")["child-namespace team"], "skip")
        old.write("team/sys/policies/acl/reader", policy='path "pay/transit/*" { capabilities = ["read"] }')
        planned = self.actions(self.environment(old, "team/pay"), "plan", fails=True)
        self.assertEqual(planned["key-reader team/sys/policies/acl/reader"], "fail")
        old.read("team/sys/policies/acl/reader", "DELETE")
        for namespace, wanted in contents.items():
            env = self.environment(old, namespace)
            moved = self.actions(env, "apply", "--yes")
            self.assertEqual({moved[f"key transit/{name}"] for name in wanted}, {"create"})
            self.assertEqual("child-namespace team/pay" in moved, namespace == "team")
            self.migrate(env, "verify")
            for name, options in keys.items():
                context = [f"context={TEXT}"] if "derived" in options else []
                bound = context + ([] if "convergent_encryption" in options else [f"associated_data={TEXT}"])
                for writer, reader in [(old, new), (new, old)]:
                    encrypt = ["-field=ciphertext", f"transit/encrypt/{name}", f"plaintext={TEXT}", *bound]
                    text = self.bao(writer, "write", *encrypt, namespace=namespace)
                    decrypt = ["-field=plaintext", f"transit/decrypt/{name}", f"ciphertext={text}", *bound]
                    self.assertEqual(self.bao(reader, "write", *decrypt, namespace=namespace), TEXT)
            self.migrate(env, "finish")

    def test_pki_logins_and_audit_log_of_a_namespace(self):
        old = self.old
        env = self.environment(old.using(old.write("auth/token/create")["client_token"]), "shop")
        old.write("sys/namespaces/shop")
        for kind in ("transit", "pki"):
            old.write(f"shop/sys/mounts/{kind}", type=kind)
        old.write("shop/pki/root/generate/internal", common_name="Shop", key_type="ec")
        old.write("shop/pki/roles/web", allowed_domains="shop.example", allow_subdomains=True, key_type="ec", ttl="1h")
        for name in ("orders", "payroll"):
            old.write(f"shop/transit/keys/{name}")
        rules = {"transit/*": ["update", "list"], "transit/encrypt/payroll": ["deny"], "pki/issue/web": ["update"]}
        policy = {"path": {path: {"capabilities": each} for path, each in rules.items()}}
        old.write("shop/sys/policies/acl/app", policy=json.dumps(policy))
        old.write("shop/sys/auth/approle", type="approle")
        old.write("shop/auth/approle/role/app", token_policies="app", role_id="app")
        fixed = old.write("shop/auth/token/create", policies=["app"], period="24h")["client_token"]
        requests = [("POST", f"shop/transit/encrypt/{name}", {"plaintext": TEXT}) for name in ("orders", "payroll")]
        requests += [("POST", "shop/pki/issue/web", {"common_name": "www.shop.example"})]
        requests += [("POST", "shop/transit/hash", {"input": TEXT})]

        def check(server, secret_id, token, expected):
            login = server.using().write("shop/auth/approle/login", role_id="app", secret_id=secret_id)
            for client in (server.using(login["client_token"]), server.using(token)):
                self.assertEqual([client.send(*request)[0] == 200 for request in requests], expected)

        check(old, old.write("shop/auth/approle/role/app/secret-id")["secret_id"], fixed, [True, False, True, True])
        moved = {item["path"]: item["target"] for item in json.loads(self.migrate(env, "apply", "--yes", "-o", "json"))}
        logins = {"auth/approle/app": "create-secret-id", "auth/token/app": "create-token"}
        verified = self.actions(env, "verify")
        self.assertEqual({verified[f"login-role {path}"] for path in logins}, {"verified"})
        # A client's login may be older than the log.
        log = self.cluster.write("later.log", re.sub(r"(?m)^.*approle/login.*\n", "", self.audit_log.read_text()))
        report = json.loads(self.migrate(env, "verify", "--audit-log", log, "-o", "json", fails=True))
        failing = {name: set().union(*caller["failures"].values()) for name, caller in report["callers"].items()}
        del failing["auth/token/root"]
        self.assertEqual(failing, dict.fromkeys(logins, {"POST transit/hash"}), report)
        secrets = [self.cluster.cli("auth", "login-role", verb, moved[path]).strip() for path, verb in logins.items()]
        check(self.new, *secrets, [True, False, True, False])

    def test_cli_and_agent(self):
        cluster, new = self.cluster, self.new
        self.assertRegex(self.bao(new, "status"), r"Sealed +false")
        self.assertIn("Success!", self.bao(new.using(), "login", "-", input=new.token))
        self.bao(new, "secrets", "enable", "-path=cli", "transit")
        self.assertRegex(self.bao(new, "secrets", "list"), r"cli/ +transit")
        self.bao(new, "write", "cli/keys/orders", "type=xchacha20-poly1305")
        self.bao(new, "write", "-f", "cli/keys/orders/rotate")
        self.assertRegex(self.bao(new, "read", "cli/keys/orders"), r"type +xchacha20-poly1305")
        self.assertEqual(json.loads(self.bao(new, "list", "-format=json", "cli/keys")), ["orders"])

        principal = cluster.json("auth", "login-role", "create", "agent", "--role-id", "agent")["spiffe_id"]
        cluster.cli("role", "grant", principal, "key-user", "--namespace", "default")
        directory = new.new_directory()
        (directory / "role_id").write_text("agent")
        (directory / "secret_id").write_text(cluster.cli("auth", "login-role", "create-secret-id", "agent").strip())
        method = {"type": "approle", "config": {f"{name}_file_path": name for name in ("role_id", "secret_id")}}
        template = '{{ with secret "cli/encrypt/orders" "plaintext=%s" }}{{ .Data.ciphertext }}{{ end }}' % TEXT
        config = {"auto_auth": {"method": [method]}, "template": [{"contents": template, "destination": "out"}]}
        (directory / "agent.json").write_text(json.dumps(config))
        command = [self.program, "agent", "-config=agent.json"]
        agent = cluster.spawn("bao-agent", command, env=self.environment(new.using()), cwd=directory)
        self.addCleanup(agent.stop)
        ciphertext = wait_for("the template", lambda: agent.assert_running() or (directory / "out").read_text())
        self.assertEqual(new.write("cli/decrypt/orders", ciphertext=ciphertext)["plaintext"], TEXT)
        wait_for("a renewal", lambda: "renewed auth token" in agent.log.read_text())
        self.assertIsNone(re.search(r"\[ERROR\].*", agent.log.read_text()))
