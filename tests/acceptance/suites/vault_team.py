"""Moves a Vault that is set up like a real team's, while its applications run. Part of the `vault` suite."""

import json
import secrets
import time
from dataclasses import dataclass

from harness import tools, vault_tools
from harness.api_server import ApiServer
from harness.cluster import ClusterCase
from harness.pki import P256, make_csr
from harness.process import TIMEOUT, CommandFailed, free_port, run, step, wait_for
from harness.service_account import create_jwks, sign_jwt
from harness.terraform import Terraform
from harness.vault import LoadBalancer, Server, b64

COMMANDS_MAX = 12
GUIDE = tools.REPOSITORY / "docs/operate/vault-migration.md"
DOMAIN = "shop.example.org"
TEXT = b64("4111 1111 1111 1111")
# Terraform manages the mounts below `shop/`. The others were set up by hand.
SHOP, TENANTS, PKI = "shop/transit", "teams/eu/transit", "teams/platform/pki"

CLIENT = {"server_flag": False, "enforce_hostnames": False, "allow_bare_domains": True}
# Each role has its options, and a request.
ROLES = {
    "replica": (CLIENT | {"allowed_domains": "streaming_replica"}, {"common_name": "streaming_replica"}),
    "any": ({"allow_any_name": True, "enforce_hostnames": False}, {"common_name": "billing_rw"}),
    "kubelet": (
        CLIENT | {"allowed_domains": "system:node:*", "allow_glob_domains": True, "organization": "system:nodes"},
        {"common_name": "system:node:worker-1"},
    ),
    "person": (
        CLIENT | {"allowed_domains": "alice@example.com", "email_protection_flag": True},
        {"common_name": "alice@example.com"},
    ),
    "istio": (
        {"allowed_uri_sans": "spiffe://*", "require_cn": False},
        {"uri_sans": "spiffe://cluster.local/ns/shop/sa/web"},
    ),
    "etcd": (
        {"allowed_domains": "etcd-*", "allow_glob_domains": True},
        {"common_name": "etcd-1", "alt_names": "localhost", "ip_sans": "127.0.0.1"},
    ),
    "consul": ({"allowed_domains": "consul-server", "allow_subdomains": True}, {"common_name": "*.consul-server"}),
    "leased": (
        {"allowed_domains": DOMAIN, "allow_subdomains": True, "generate_lease": True, "not_before_duration": "10s"},
        {"common_name": f"db.{DOMAIN}"},
    ),
    "appliance": (
        {"allowed_domains": DOMAIN, "allow_subdomains": True, "key_type": "rsa", "key_usage": "DigitalSignature"},
        {"common_name": f"printer.{DOMAIN}", "ttl": "17520h"},
    ),
}
# The capabilities of each policy, by path. `ALIAS` stands for the caller's alias in the Kubernetes auth method.
POLICIES = {
    "orders": {
        f"{SHOP}/+/orders": "update",
        f"{SHOP}/encrypt/Emails_v1": "update",
        f"{TENANTS}/encrypt/tenant-*": "create update",
        f"{TENANTS}/encrypt/*": "update",
        f"{TENANTS}/decrypt/*": "update",
    },
    "no-payroll": {f"{TENANTS}/decrypt/payroll": "deny"},
    "own-key": {f"{TENANTS}/+/{{{{ALIAS.metadata.service_account_namespace}}}}": "update"},
    "cert-manager": {"shop/pki_int/sign/web_server": "update"},
    "platform": {f"{PKI}/issue/*": "update"},
    "release": {f"{SHOP}/+/releases": "update", f"{SHOP}/keys/releases": "read"},
    "backups": {f"{SHOP}/datakey/plaintext/orders": "update", f"{PKI}/tidy": "update", f"{PKI}/crl/rotate": "read"},
    "web": {f"{SHOP}/hmac/webhooks": "update", "secret/data/web": "read"},
    "legacy": {f"{SHOP}/*": "read update", f"{PKI}/*": "update"},
}
# The policy of each Kubernetes role, which is for a service account of the same name, and its namespace.
ACCOUNTS = {"billing": ("own-key", "billing"), "cert-manager": ("cert-manager", "infra"), "etcd": ("platform", "infra")}
# Each JWT role has the policy of the same name.
JOBS = ["release", "web", "legacy"]


@dataclass
class Settings:
    """All that the applications are told about a server."""

    server: Server
    secret_id: str
    periodic_token: str
    terraform_token: str


class Session:
    """Sends one caller's requests, and notes which of them fail."""

    def __init__(self, server):
        self.server, self.failed = server, set()

    def send(self, request, headers=None, **fields):
        """Returns the `data` or `auth` of the response to `METHOD PATH`, which is empty if the request fails."""
        status, reply = self.server.send(*request.split(), fields or None, headers)
        if status >= 400:
            self.failed.add(request)
            step(f"{request} got {status}: {reply}"[:200])
        return (reply.get("data") or reply.get("auth") or {}) if isinstance(reply, dict) else {}

    def log_in(self, path, **fields):
        self.server = self.server.using(self.send(f"POST auth/{path}", **fields).get("client_token", ""))
        return self


class RealTeam(ClusterCase):
    @classmethod
    def prepare(cls):
        cls.cluster.vault_api = True
        cls.cluster.form()
        cls.cluster.add_history()

    def test_move(self):
        step("set up Vault, and run the applications on it")
        self.set_up_team()
        self.commands = []
        self.assertEqual({caller: failed for caller, failed in self.run_applications(self.old).items() if failed}, {})

        step("move")
        self.assertIn("TokenReview", self.migrate("plan", "--namespace", "shop"))
        keys = self.count("kubectl get", self.kubernetes.kubectl, "get", "--raw", "/openid/v1/jwks")
        trust = ["--url", "https://kubernetes.default.svc", "--jwks", str(self.cluster.write("jwks.json", keys))]
        self.chancery("auth", "identity-provider", "create", "vault-kubernetes", *trust)
        self.count("tofu apply", self.terraform.apply, self.vault.using(self.old.terraform_token), exportable=True)
        moved = {item["path"]: item for item in json.loads(self.migrate("apply", "--namespace", "shop", "--yes"))}
        roles = {path: item["target"] for path, item in moved.items() if item["kind"] == "login-role"}
        accepted = ("--accept-wider", "auth/kubernetes=deleted-pods")
        with self.assertRaises(CommandFailed) as caught:
            self.run_migrate("verify", "auth/kubernetes/etcd")
        self.assertIn(accepted[1], caught.exception.done.stdout)
        self.migrate("verify", *accepted)
        self.assertNotRegex(self.run_migrate("plan"), r"(?m)^(create|update)|--overwrite")
        with self.assertRaises(CommandFailed) as caught:
            self.migrate("verify", "--audit-log", self.audit_log)
        self.assertEqual(caught.exception.done.returncode, 7, caught.exception)
        callers = json.loads(caught.exception.done.stdout)["callers"]
        ca_file = self.cluster.write("chancery-ca.pem", self.chancery("ca", "root"))
        nodes = [Server(node.vault, ca_file) for node in self.cluster.nodes]
        new = Settings(
            Server(LoadBalancer(self.cluster, *nodes).address, ca_file),
            self.chancery("auth", "login-role", "create-secret-id", roles["auth/approle/orders"]).strip(),
            self.chancery("auth", "login-role", "create-token", roles["auth/token/backups"], "--period", "24h").strip(),
            self.chancery("auth", "token", "create").strip(),
        )

        step("switch, and compare what fails with the prediction")
        failed = self.run_applications(new)
        self.assertEqual(callers.keys(), failed.keys())
        for name, caller in callers.items():
            staying = {each for each in failed[name] if each.split()[1].startswith(tuple(caller["vault_mounts"]))}
            self.assertEqual(set().union(*caller["failures"].values()), failed[name] - staying, caller)
            self.assertEqual(bool(staying), bool(caller["vault_mounts"]), caller)
        verdicts = {name: caller["verdict"] for name, caller in callers.items() if caller["verdict"] != "can_switch"}
        expected = {"auth/ci/jwt/legacy": "cannot_switch", "auth/userpass/alice": "cannot_switch"}
        self.assertEqual(verdicts, expected | {"auth/ci/jwt/web": "keeps_vault", "no token": "keeps_vault"})
        self.assertEqual(failed["no token"], {"GET shop/pki/crl", "GET shop/pki_int/crl/pem"})
        self.assertEqual(callers["no token"]["vault_mounts"].keys(), {"shop/pki", "shop/pki_int"})
        self.assertEqual(len(failed["auth/ci/jwt/legacy"]), 7, failed)
        unchecked = {name for name, caller in callers.items() if caller["unchecked_fields"]}
        self.assertEqual(unchecked, {"auth/kubernetes/cert-manager"})
        self.check_log_from_a_pipe()

        step("finish")
        self.migrate("finish", *accepted)
        self.assertEqual(self.run_applications(new), failed)
        self.check_access(new)
        self.assertLessEqual(len(self.commands), COMMANDS_MAX, self.commands)

    def check_access(self, settings):
        """Checks what is denied, and what is allowed for a name that does not exist yet."""
        orders, tenant = self.log_in_orders(settings).server, f"tenant-{secrets.token_hex(4)}"
        sealed = orders.write(f"{TENANTS}/encrypt/{tenant}", plaintext=TEXT)
        self.assertEqual(orders.write(f"{TENANTS}/decrypt/{tenant}", **sealed)["plaintext"], TEXT)
        payroll = orders.write(f"{TENANTS}/encrypt/payroll", plaintext=TEXT)
        pods = {account: self.log_in_pod(settings.server, account).server for account in ("billing", "cert-manager")}
        for server, path, body in [
            (orders, f"{TENANTS}/decrypt/payroll", payroll),
            (orders, f"{SHOP}/datakey/plaintext/orders", {}),
            (pods["billing"], f"{TENANTS}/decrypt/payroll", payroll),
            (pods["cert-manager"], "shop/pki_int/issue/web_server", ROLES["leased"][1]),
        ]:
            self.assertEqual(server.send("POST", path, body)[0], 403, path)

    def check_log_from_a_pipe(self):
        """Checks the text of the report, from a log that has passed through syslog."""
        lines = [f"Jan  1 00:00:00 host vault[1]: {line}\n" for line in self.audit_log.read_text().splitlines()]
        with self.assertRaises(CommandFailed) as caught:
            self.run_migrate("verify", "--audit-log", "-", input="".join(lines))
        sections = r"(?s)Can switch now:.*auth/approle/orders.*Cannot switch:.*SHA-1.*Must keep Vault:.*secret \(kv\)"
        self.assertRegex(caught.exception.done.stdout, sections)

    def count(self, name, function, *arguments, **options):
        """Runs a command of the move."""
        self.commands.append(name)
        return function(*arguments, **options)

    def chancery(self, *arguments):
        return self.count(" ".join(arguments), self.cluster.cli, *arguments)

    def migrate(self, command, *arguments):
        return self.count(f"migrate vault {command}", self.run_migrate, command, *arguments, "-o", "json")

    def run_migrate(self, *arguments, **options):
        env = self.cluster.cli_environment() | self.migrator.environment()
        return run(tools.chancery(), "migrate", "vault", *arguments, env=env, timeout=3 * TIMEOUT, **options)

    def run_applications(self, settings):
        """Runs each application once, and returns its failed requests by the name of its caller."""
        server = settings.server
        sessions = {
            "auth/approle/orders": self.orders(self.log_in_orders(settings)),
            "auth/kubernetes/billing": self.billing(self.log_in_pod(server, "billing")),
            "auth/kubernetes/cert-manager": self.cert_manager(self.log_in_pod(server, "cert-manager")),
            "auth/kubernetes/etcd": self.platform(self.log_in_pod(server, "etcd")),
            "auth/ci/jwt/release": self.release(self.log_in_job(server, "release")),
            "auth/ci/jwt/web": self.web(self.log_in_job(server, "web")),
            "auth/ci/jwt/legacy": self.legacy(self.log_in_job(server, "legacy")),
            "auth/token/backups": self.backups(Session(server.using(settings.periodic_token))),
            "auth/userpass/alice": self.web(Session(server.using()).log_in("userpass/login/alice", password="secret")),
            "no token": self.relying_party(Session(server.using())),
        }
        self.terraform.assert_no_changes(server.using(settings.terraform_token))
        return {caller: session.failed for caller, session in sessions.items()} | {"auth/token/root": set()}

    def log_in_orders(self, settings):
        return Session(settings.server.using()).log_in("approle/login", role_id="orders", secret_id=settings.secret_id)

    def log_in_pod(self, server, account):
        jwt = self.kubernetes.kubectl("create", "token", account, "--namespace", ACCOUNTS[account][1]).strip()
        return Session(server.using()).log_in("kubernetes/login", role=account, jwt=jwt)

    def log_in_job(self, server, job):
        now = int(time.time())
        claims = {"iss": "https://ci.example.org", "aud": "vault", "sub": f"job:{job}", "iat": now, "exp": now + 600}
        return Session(server.using()).log_in("ci/jwt/login", role=job, jwt=sign_jwt(self.ci_key, claims))

    def store(self, name, value):
        """Keeps a value in the applications' database, and returns all that were ever stored under its name."""
        self.database.setdefault(name, []).append(value)
        return self.database[name]

    def round_trip(self, session, mount, key):
        """Encrypts a row, and decrypts every row so far."""
        rows = self.store(key, session.send(f"POST {mount}/encrypt/{key}", plaintext=TEXT)["ciphertext"])
        results = session.send(f"POST {mount}/decrypt/{key}", batch_input=[{"ciphertext": row} for row in rows])
        self.assertEqual([result["plaintext"] for result in results["batch_results"]], [TEXT] * len(rows))

    def orders(self, session):
        self.round_trip(session, SHOP, "orders")
        self.round_trip(session, TENANTS, "tenant-1")
        # Some libraries send every field, even if it is empty.
        email = session.send(f"POST {SHOP}/encrypt/Emails_v1", plaintext=TEXT, context=TEXT, nonce="", key_version=0)
        self.assertEqual(len(set(self.store("email", email["ciphertext"]))), 1)
        session.send("POST auth/token/renew-self", increment=600)
        return session

    def billing(self, session):
        self.round_trip(session, TENANTS, "billing")
        return session

    def cert_manager(self, session):
        name = f"www.{DOMAIN}"
        csr = make_csr(self.cluster, f"subjectAltName = DNS:{name}", subject=f"/CN={name}", key=("-newkey", "rsa:2048"))
        fields = {"common_name": name, "alt_names": name, "ip_sans": "", "uri_sans": "", "exclude_cn_from_sans": "true"}
        self.verify(session.send("POST shop/pki_int/sign/web_server", csr=csr.read_text(), ttl="2160h0m0s", **fields))
        return session

    def platform(self, session):
        for role, (_, request) in ROLES.items():
            self.verify(session.send(f"POST {PKI}/issue/{role}", **request), role)
        return session

    def verify(self, issued, role="web_server"):
        """Verifies a certificate with the team's old root."""
        self.assertIn("certificate", issued, role)
        chain = self.cluster.write("chain.pem", "\n".join(issued["ca_chain"]))
        run("openssl", "verify", "-trusted", self.root_ca, "-untrusted", chain, input=issued["certificate"])

    def relying_party(self, session):
        """It needs the root, and the CRL of the CA that issued the first certificates."""
        for path in ("ca", "ca/pem", "ca_chain"):
            self.assertEqual(len(set(self.store(path, session.server.read(f"shop/pki/{path}")))), 1, path)
        session.send("GET shop/pki/crl")
        session.send(f"GET {PKI}/ca/pem")
        issuer = run("openssl", "crl", "-noout", "-issuer", input=session.server.read("shop/pki_int/crl/pem").decode())
        if issuer != self.store("CRL issuer", issuer)[0]:
            session.failed.add("GET shop/pki_int/crl/pem")
        return session

    def release(self, session):
        signed = session.send(f"POST {SHOP}/sign/releases", input=TEXT, hash_algorithm="sha2-384")
        for signature in self.store("release", signed["signature"]):
            fields = {"input": TEXT, "signature": signature, "hash_algorithm": "sha2-384"}
            self.assertTrue(session.send(f"POST {SHOP}/verify/releases", **fields)["valid"])
        key = session.send(f"GET {SHOP}/keys/releases")["keys"]["1"]["public_key"]
        self.assertEqual(len(set(self.store("release key", key))), 1)
        return session

    def backups(self, session):
        session.server.run("vault", "token", "renew")
        session.send(f"POST {SHOP}/datakey/plaintext/orders", bits=512)
        session.send(f"GET {PKI}/crl/rotate")
        session.send(f"POST {PKI}/tidy", tidy_cert_store=True)
        return session

    def web(self, session):
        if mac := session.send(f"POST {SHOP}/hmac/webhooks", input=TEXT).get("hmac"):
            self.assertEqual(len(set(self.store("hmac", mac))), 1)
        session.send("GET secret/data/web")
        return session

    def legacy(self, session):
        """Only the first three requests are served by Chancery."""
        session.send(f"POST {SHOP}/hmac/webhooks", input=TEXT, algorithm="sha1")
        session.send(f"POST {SHOP}/encrypt/orders", plaintext=TEXT, associated_data=TEXT)
        session.send(f"POST {PKI}/issue/leased", common_name=f"old.{DOMAIN}")
        session.send(f"POST {SHOP}/sign/releases", input=TEXT, hash_algorithm="sha1")
        session.send(f"POST {SHOP}/hmac/orders", input=TEXT, algorithm="sha3-224")
        session.send(f"POST {SHOP}/encrypt/Emails_v1", plaintext=TEXT, context=TEXT, associated_data=TEXT)
        session.send(f"POST {SHOP}/datakey/plaintext/orders", {"X-Vault-Wrap-TTL": "5m"})
        session.send(f"GET {SHOP}/export/hmac-key/webhooks")
        session.send(f"POST {PKI}/issue/any", common_name="www.partner.example.net")
        session.send(f"POST {PKI}/sign-verbatim", csr=make_csr(self.cluster, subject=f"/CN=old.{DOMAIN}").read_text())
        return session

    def set_up_team(self):
        vault = self.vault = self.start_vault()
        self.database = {}
        self.terraform = Terraform(vault, prefix="shop", domain=DOMAIN)
        self.terraform.apply(vault)
        self.root_ca = self.cluster.write("root.pem", vault.read("shop/pki/cert/ca")["certificate"])
        vault.write("secret/data/web", data={"password": "secret"})
        vault.write(f"sys/mounts/{TENANTS}", type="transit")
        for key in ("billing", "payroll"):
            vault.write(f"{TENANTS}/keys/{key}")
        # The audit log shows the names that this mount certifies, but not those of Terraform's mount.
        config = {"audit_non_hmac_request_keys": ["common_name", "alt_names", "ip_sans", "uri_sans", "ttl"]}
        config |= {"default_lease_ttl": "24h", "max_lease_ttl": "26280h"}
        vault.write(f"sys/mounts/{PKI}", type="pki", config=config)
        csr = vault.write(f"{PKI}/intermediate/generate/internal", common_name="Platform CA", key_type="ec")["csr"]
        signed = vault.write("shop/pki/root/sign-intermediate", csr=csr, format="pem_bundle", ttl="43800h")
        vault.write(f"{PKI}/intermediate/set-signed", certificate=signed["certificate"])
        for role, (options, _) in ROLES.items():
            vault.write(f"{PKI}/roles/{role}", **({"key_type": "ec"} | options))

        for path in ("approle", "kubernetes", "ci/jwt", "userpass"):
            vault.write(f"sys/auth/{path}", type=path.removeprefix("ci/"))
        methods = vault.read("sys/auth")
        for name, rules in POLICIES.items():
            rule = 'path "{}" {{ capabilities = {} }}'
            text = "\n".join(rule.format(path, json.dumps(each.split())) for path, each in rules.items())
            alias = f"identity.entity.aliases.{methods['kubernetes/']['accessor']}"
            vault.write(f"sys/policies/acl/{name}", policy=text.replace("ALIAS", alias))
        vault.write("auth/approle/role/orders", token_policies="orders")
        vault.write("auth/approle/role/orders/role-id", role_id="orders")
        entity = vault.write("identity/entity", name="orders")["id"]
        accessor = methods["approle/"]["accessor"]
        vault.write("identity/entity-alias", name="orders", canonical_id=entity, mount_accessor=accessor)
        vault.write("identity/group", name="services", policies="no-payroll", member_entity_ids=[entity])
        vault.write("auth/userpass/users/alice", password="secret", token_policies="web")
        self.set_up_kubernetes()
        self.ci_key = self.cluster.directory / "ci.key"
        create_jwks(self.ci_key)
        public_key = run("openssl", "rsa", "-in", self.ci_key, "-pubout")
        vault.write("auth/ci/jwt/config", jwt_validation_pubkeys=public_key)
        for job in JOBS:
            bounds = {"bound_audiences": "vault", "bound_subject": f"job:{job}"}
            vault.write(f"auth/ci/jwt/role/{job}", role_type="jwt", user_claim="sub", token_policies=job, **bounds)
        secret_id = vault.write("auth/approle/role/orders/secret-id")["secret_id"]
        token = vault.write("auth/token/create", policies=["backups"], period="24h")["client_token"]
        self.old = Settings(vault.using(), secret_id, token, vault.write("auth/token/create")["client_token"])
        self.migrator = vault.using(self.create_migration_token())
        self.audit_log = self.cluster.directory / "vault-audit.log"
        vault.write("sys/audit/file", type="file", options={"file_path": str(self.audit_log)})
        self.check_access(self.old)

    def create_migration_token(self):
        """Returns a token with only the policy that the guide lists, repeated for each mount."""
        rules = GUIDE.read_text().partition("```hcl\n")[2].partition("```")[0].splitlines()
        mounts = {"transit": [SHOP, TENANTS], "pki": ["shop/pki", "shop/pki_int", PKI], "auth/+": ["auth/ci/jwt"]}
        for example, paths in mounts.items():
            examples = [rule for rule in rules if rule.startswith(f'path "{example}/')]
            rules += [rule.replace(example, path, 1) for rule in examples for path in paths]
        self.vault.write("sys/policies/acl/migration", policy="\n".join(rules))
        return self.vault.write("auth/token/create", policies=["migration"], ttl="2h")["client_token"]

    def set_up_kubernetes(self):
        """Vault asks a real API server about each token. Its roles have no audience."""
        kubernetes = self.kubernetes = ApiServer(self.cluster)
        kubernetes.start()
        for namespace in ("billing", "infra"):
            kubernetes.kubectl("create", "namespace", namespace)
        access = {"kubernetes_ca_cert": kubernetes.ca_file.read_text()}
        access["token_reviewer_jwt"] = kubernetes.tokens["admin"]
        self.vault.write("auth/kubernetes/config", kubernetes_host=kubernetes.url, **access)
        for account, (policy, namespace) in ACCOUNTS.items():
            kubernetes.kubectl("create", "serviceaccount", account, "--namespace", namespace)
            bounds = {"bound_service_account_names": account, "bound_service_account_namespaces": namespace}
            self.vault.write(f"auth/kubernetes/role/{account}", token_policies=policy, **bounds)

    def start_vault(self):
        """Starts a Vault whose certificate is self-signed, as `openssl req -x509` makes one."""
        certificate, key = self.cluster.directory / "vault.pem", self.cluster.directory / "vault.key"
        names = ["-subj", "/CN=vault", "-addext", "subjectAltName = IP:127.0.0.1"]
        run("openssl", "req", "-x509", *P256, "-nodes", *names, "-keyout", key, "-out", certificate)
        # Each of Vault's listeners also takes the next port.
        port, _, dev_port, _ = (free_port() for _ in range(4))
        vault = Server(f"127.0.0.1:{port}", certificate, secrets.token_hex())
        listener = {"address": vault.address, "tls_cert_file": str(certificate), "tls_key_file": str(key)}
        config = self.cluster.write("vault.json", json.dumps({"listener": {"tcp": listener}}))
        flags = ["-dev", f"-dev-listen-address=127.0.0.1:{dev_port}", f"-dev-root-token-id={vault.token}"]
        command = [vault_tools.programs() / "bin/vault", "server", *flags, "-dev-no-store-token", f"-config={config}"]
        process = self.cluster.spawn("vault", command)
        wait_for("Vault", lambda: process.assert_running() or vault.send("GET", "sys/mounts/secret")[0] == 200)
        return vault
