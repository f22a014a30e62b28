"""`chancery migrate vault`: a moved login may do what it could in Vault, and no more. Part of the `vault` suite."""

import collections
import json
import os
import random
import re
import time

from harness.pki import make_csr
from harness.process import run, step, wait_for
from harness.service_account import create_jwks, sign_jwt
from harness.vault import b64, start_vault
from suites.vault_plan import MoveCase

TEXT = b64("4111 1111 1111 1111")
DOMAIN = "shop.example.org"
TRANSIT = ["transit", "teams/eu"]
KEYS = ["payroll", "Pay_2", "tenant-1"]
ROLES = ["web", "Web_2"]
# These are created on both servers after the move.
LATER_KEY, LATER_ROLE = "tenant-2", "web-3"
CIPHERTEXT = {"ciphertext": f"vault:v1:{b64(bytes(40))}"}
# The method and the body of each route. Both servers check access before they find that the data is not valid.
KEY_ROUTES = {
    "encrypt/{}": ("PUT", {"plaintext": TEXT}),
    "decrypt/{}": ("PUT", CIPHERTEXT),
    "rewrap/{}": ("PUT", CIPHERTEXT),
    "datakey/plaintext/{}": ("PUT", {}),
    "datakey/wrapped/{}": ("PUT", {}),
    "hmac/{}": ("PUT", {"input": TEXT}),
    "hmac/{}/sha2-512": ("PUT", {"input": TEXT}),
    "verify/{}": ("PUT", {"input": TEXT, "hmac": f"vault:v1:{b64(bytes(32))}"}),
    "keys/{}/config": ("PUT", {}),
    "keys/{}": ("GET", None),
}
CAPABILITIES = ["update"] * 6 + ["create update"] * 3 + ["read list", "read update list", "create", "deny", "deny"]
TEMPLATES = [
    "entity.metadata.key",
    "entity.metadata.missing",
    "entity.aliases.APPROLE.metadata.role_name",
    "entity.aliases.JWT.name",
    "groups.names.group-0.metadata.key",
]
# By whether Vault and Chancery allow a request.
OUTCOMES = {(False, False): "denied", (True, True): "allowed", (True, False): "narrower", (False, True): "wider"}

Caller = collections.namedtuple("Caller", "login path fields")


def requests(csr):
    """Returns the method, path and body of every request that is compared."""
    found = [("LIST", "pki/roles", None)]
    for mount in TRANSIT:
        found += [("LIST", f"{mount}/keys", None), ("PUT", f"{mount}/random", {})]
        for route, (method, body) in KEY_ROUTES.items():
            found += [(method, f"{mount}/{route.format(key)}", body) for key in [*KEYS, LATER_KEY]]
        found += [("PUT", f"{mount}/decrypt/missing", CIPHERTEXT), ("GET", f"{mount}/keys/missing", None)]
    for role in [*ROLES, LATER_ROLE]:
        body = {"common_name": f"a.{DOMAIN}", "csr": csr, "ttl": "1h"}
        found += [("PUT", f"pki/{route}/{role}", body) for route in ("issue", "sign", "issuer/default/sign")]
        found.append(("GET", f"pki/roles/{role}", None))
    return found


def random_policy(rng, paths, accessors):
    """Returns a policy whose patterns are made from real paths."""
    blocks = []
    for _ in range(rng.randint(1, 4)):
        segments = ["+" if rng.random() < 0.15 else each for each in rng.choice(paths).split("/")]
        choice = rng.random()
        if choice < 0.6:
            del segments[rng.randint(1, len(segments)) :]
            segments[-1] = segments[-1][: rng.randint(0, len(segments[-1]))].rstrip("+") + "*"
        elif choice < 0.75:
            template = re.sub("APPROLE|JWT", lambda match: accessors[match[0].lower()], rng.choice(TEMPLATES))
            segments[-1] = "{{identity." + template + "}}"
        limit = 'denied_parameters = { "unused" = [] }' if rng.random() < 0.05 else ""
        capabilities = json.dumps(rng.choice(CAPABILITIES).split())
        blocks.append(f'path "{"/".join(segments)}" {{\n capabilities = {capabilities}\n {limit}\n}}')
    return "\n".join(blocks)


def create_logins(rng, vault, key, paths):
    """Creates random policies, nested and external groups, entities and roles. Returns their callers."""
    for method in ("approle", "jwt"):
        vault.write(f"sys/auth/{method}", type=method)
    vault.write("auth/jwt/config", jwt_validation_pubkeys=run("openssl", "rsa", "-in", key, "-pubout"))
    accessors = {path.strip("/"): method["accessor"] for path, method in vault.read("sys/auth").items()}
    policies = [f"policy-{index}" for index in range(40)]
    for name in policies:
        vault.write(f"sys/policies/acl/{name}", policy=random_policy(rng, paths, accessors))

    def some(most):
        return {"policies": rng.sample(policies, rng.randint(0, most)), "metadata": {"key": rng.choice(KEYS)}}

    def entity(method, name):
        created = vault.write("identity/entity", **some(1))["id"]
        vault.write("identity/entity-alias", name=name, mount_accessor=accessors[method], canonical_id=created)
        return created

    callers, entities = [], []
    for name in ["payroll", "web", *(f"app-{index}" for index in range(16))]:
        path = f"auth/approle/role/{name}"
        vault.write(path, token_policies=rng.sample(policies, 3))
        fields = vault.read(f"{path}/role-id") | {"secret_id": vault.write(f"{path}/secret-id")["secret_id"]}
        callers.append(Caller(f"auth/approle/{name}", "auth/approle/login", fields))
        if rng.random() < 0.8:
            entities.append(entity("approle", fields["role_id"]))
    entities.append(entity("jwt", "tenant-1"))
    for name, subjects in [("one", ["tenant-1"]), ("new", ["payroll"]), ("any", ["tenant-1", "other"])]:
        bound = {"bound_subject": subjects[0]} if len(subjects) == 1 else {"groups_claim": "teams"}
        options = {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "vault"} | bound
        vault.write(f"auth/jwt/role/{name}", token_policies=rng.sample(policies, 3), **options)
        for subject, team in zip(subjects, ["unknown", "dev"]):
            now = int(time.time())
            claims = {"iss": "ci", "sub": subject, "aud": "vault", "teams": [team], "iat": now, "exp": now + 3600}
            callers.append(Caller(f"auth/jwt/{name}", "auth/jwt/login", {"role": name, "jwt": sign_jwt(key, claims)}))
    groups = [vault.write("identity/group", name="dev", type="external", **some(2))["id"]]
    vault.write("identity/group-alias", name="dev", mount_accessor=accessors["jwt"], canonical_id=groups[0])
    for index in range(4):
        members = {"member_entity_ids": rng.sample(entities, 3), "member_group_ids": [rng.choice(groups)]}
        groups.append(vault.write("identity/group", name=f"group-{index}", **members, **some(2))["id"])
    return callers


def is_allowed(server, request):
    status = wait_for("a request below the rate limit", lambda: (status := server.send(*request)[0]) != 429 and status)
    assert status in (200, 400, 403, 404), f"{request} on {server.address}: {status}"
    return status != 403


def is_reported(warnings, path):
    """Returns whether a warning of `plan` says that a pattern which matches `path` gives less."""
    for pattern in re.findall("^`([^`]*)` (?!does not move)", "\n".join(warnings), re.MULTILINE):
        expression = re.escape(re.sub(r"\{\{.*", "*", pattern)).replace(r"\+", "[^/]*").replace(r"\*", ".*")
        if re.fullmatch(expression, path) or re.fullmatch(expression, f"{path}/"):
            return True
    return False


class AccessCase(MoveCase):
    def items(self, vault, *arguments, **options):
        output = self.migrate(vault.environment(), *arguments, "-o", "json", **options)
        return {item["path"]: item for item in json.loads(output)}

    def log_in(self, item, path, fields):
        """Logs in to Chancery. An AppRole gets a new secret ID."""
        if "secret_id" in fields:
            secret = self.cluster.cli("auth", "login-role", "create-secret-id", item["target"]).strip()
            fields = fields | {"secret_id": secret}
        return self.new.using(self.new.write(path, **fields)["client_token"])


class RandomPolicies(AccessCase):
    def test_no_decision_is_wider_and_each_narrower_one_is_reported(self):
        seed = int(os.environ.get("ACCESS_SEED") or random.randrange(1 << 32))
        step(f"fill a Vault with ACCESS_SEED={seed}")
        cluster, vault = self.cluster, start_vault(self.cluster)
        for mount in TRANSIT:
            vault.write(f"sys/mounts/{mount}", type="transit")
            for name in KEYS:
                vault.write(f"{mount}/keys/{name}")
        vault.write("sys/mounts/pki", type="pki")
        vault.write("pki/root/generate/internal", common_name="Old", key_type="ec")
        cluster.cli("ca", "issuer", "create", "pki", "--subject", "CN=New", "--self-signed")
        role = {"allowed_domains": DOMAIN, "allow_subdomains": True, "key_type": "ec", "max_ttl": "2h"}
        for name in ROLES:
            vault.write(f"pki/roles/{name}", **role)
        key = cluster.directory / "ci.key"
        create_jwks(key)
        fixed = requests(make_csr(cluster, subject=f"/CN=a.{DOMAIN}").read_text())
        callers = create_logins(random.Random(seed), vault, key, [path for _, path, _ in fixed])

        step("nothing moves while a login or another policy could download a key")
        vault.write("sys/policies/acl/reader", policy='path "transit/+/payroll" { capabilities = ["read"] }')
        vault.write("sys/policies/acl/version", policy='path "transit/export/+/payroll/7" { capabilities = ["read"] }')
        vault.write("sys/policies/acl/heredoc", policy='path "a" {\ncomment = <<E\nb\nE\ncapabilities = ["read"]\n}')
        readers = self.items(vault, "apply", "--yes", fails=True)
        self.assertIn("payroll/7", readers["sys/policies/acl/version"]["detail"])
        self.assertIn("cannot check", readers["sys/policies/acl/heredoc"]["detail"])
        self.assertIn("transit/backup/payroll", readers["sys/policies/acl/reader"]["detail"])
        self.assertFalse(vault.read("transit/keys/payroll")["exportable"])

        step("move, and verify with and without tokens in Vault")
        items = self.items(vault, "apply", "--yes", *(f"--accept-wider={path}=export" for path in readers))
        self.items(vault, "verify", "auth")
        tokens = [vault.using(vault.write(each.path, **each.fields)["client_token"]) for each in callers]
        verified = self.items(vault, "verify", "auth")
        self.assertEqual({verified[each.login]["action"] for each in callers}, {"verified"})
        for caller, token in zip(callers, tokens):
            if caller.login not in readers and is_allowed(token, ("GET", "transit/backup/payroll", None)):
                self.assertTrue(is_allowed(token, ("PUT", "transit/keys/payroll/config", {})), f"ACCESS_SEED={seed}")
        for server in (vault, self.new):
            server.write(f"pki/roles/{LATER_ROLE}", **role)
            for mount in TRANSIT:
                server.write(f"{mount}/keys/{LATER_KEY}")

        step("send the same requests to both servers")
        counts, problems = collections.Counter(), []
        for index, (caller, old) in enumerate(zip(callers, tokens)):
            item = items[caller.login]
            new = self.log_in(item, caller.path, caller.fields)
            upserts = [("PUT", f"{mount}/encrypt/tenant-of-{index}", {"plaintext": TEXT}) for mount in TRANSIT]
            for request in fixed + upserts:
                outcome = OUTCOMES[is_allowed(old, request), is_allowed(new, request)]
                counts[outcome] += 1
                if outcome == "wider" or (outcome == "narrower" and not is_reported(item["warnings"], request[1])):
                    problems.append(f"{outcome}: {caller.login} {request[0]} {request[1]}")
        step(f"decisions: {dict(counts)}")
        self.assertEqual(problems, [], f"ACCESS_SEED={seed}")
        self.assertGreater(counts.total(), 2000)
        self.assertGreater(counts["allowed"], max(50, counts["narrower"]), f"ACCESS_SEED={seed}")


class ChangedAccess(AccessCase):
    def test_restriction_stays_and_wider_access_stops_the_move(self):
        cluster, vault, login = self.cluster, start_vault(self.cluster), "auth/approle/hr"
        vault.write("sys/mounts/hr", type="transit")
        old = {name: vault.write(f"hr/encrypt/{name}", plaintext=TEXT) for name in ("payroll", "leave", "reviews")}
        vault.write("sys/policies/acl/hr", policy='path "hr/decrypt/*" { capabilities = ["update"] }')
        vault.write("sys/policies/acl/no-payroll", policy='path "hr/decrypt/payroll" { capabilities = ["deny"] }')
        vault.write("sys/auth/approle", type="approle")
        vault.write("auth/approle/role/hr", token_policies="hr")
        fields = vault.read("auth/approle/role/hr/role-id") | {"secret_id": ""}
        secret_id = vault.write("auth/approle/role/hr/secret-id")["secret_id"]
        entity = vault.write("auth/approle/login", **fields | {"secret_id": secret_id})["entity_id"]
        vault.write("identity/group", name="contractors", member_entity_ids=entity, policies="no-payroll")
        item = self.items(vault, "apply", "--yes")[login]
        client, role = self.log_in(item, "auth/approle/login", fields), item["target"]

        def readable():
            return [name for name in old if is_allowed(client, ("PUT", f"hr/decrypt/{name}", old[name]))]

        self.assertEqual(readable(), ["leave", "reviews"])
        self.assertEqual(self.items(vault, "apply")[login]["action"], "unchanged")

        step("a secret ID's own restriction is reported, because an import would lift it")
        self.assertNotIn("its own limit", str(self.items(vault, "verify")[login]))
        for restriction in ({"cidr_list": "10.0.0.0/8"}, {"token_bound_cidrs": "10.0.0.0/8"}, {"num_uses": 2}):
            accessor = vault.write("auth/approle/role/hr/secret-id", **restriction)["secret_id_accessor"]
            for command in ("plan", "verify"):
                self.assertIn("its own limit", str(self.items(vault, command)[login]), restriction)
            vault.write("auth/approle/role/hr/secret-id-accessor/destroy", secret_id_accessor=accessor)

        step("a change in Vault is wider access until it is applied")
        denials = [f'path "hr/decrypt/{name}" {{ capabilities = ["deny"] }}' for name in ("payroll", "reviews")]
        vault.write("sys/policies/acl/no-payroll", policy="\n".join(denials))
        self.assertIn("hr/decrypt/reviews", self.items(vault, "verify", fails=True)[login]["detail"])
        self.items(vault, "finish", fails=True)
        self.assertEqual(self.new.send("PUT", "hr/keys/leave/rotate")[0], 400)
        self.items(vault, "verify", "--accept-wider", f"{login}=hr/decrypt/reviews")
        self.assertEqual(self.items(vault, "apply")[login]["action"], "update")
        self.assertEqual(readable(), ["leave"])
        self.items(vault, "verify", "--accept-wider", f"{login}=hr/decrypt/reviews", fails=True)

        step("so is a condition of the login, and a heading in another tenant's policy does not keep it from moving")
        cluster.cli("namespace", "create", "tenant")
        cluster.cli("auth", "login-role", "create", "tenant", "--namespace", "tenant")
        forged = cluster.write("vault-logins-1.cedar", f"// Moved from Vault: approle-hr 0 {login}\n")
        cluster.cli("apply", forged, "--namespace", "tenant")
        vault.write("auth/approle/role/hr", token_bound_cidrs="127.0.0.0/8")
        self.assertIn("more addresses", self.items(vault, "verify", fails=True)[login]["detail"])
        self.items(vault, "verify", "--accept-wider", f"{login}=login")
        self.assertEqual(self.items(vault, "apply")[login]["action"], "update")
        self.items(vault, "verify")
        client = self.log_in(item, "auth/approle/login", fields)

        step("apply undoes no restriction")
        cluster.cli("policy", "delete", "vault-logins-1")
        self.items(vault, "apply")
        self.assertEqual(readable(), [])
        self.items(vault, "apply", "--overwrite", login)
        self.assertEqual(readable(), ["leave"])
        cluster.cli("auth", "login-role", "delete", role)
        self.items(vault, "apply")
        self.assertNotIn(role.split("/")[1], cluster.cli("auth", "login-role", "list"))
        self.items(vault, "apply", "--overwrite", login)

        step("access without a limit on parameters that Vault has is wider")
        limited = 'path "hr/decrypt/*" { capabilities = ["update"]\n required_parameters = ["context"] }'
        vault.write("sys/policies/acl/hr", policy=limited)
        self.assertIn("hr/decrypt/leave", self.items(vault, "verify", fails=True)[login]["detail"])

        step("a role that Vault has deleted stops the move")
        vault.read("auth/approle/role/hr", "DELETE")
        self.assertIn("login-role delete", self.items(vault, "verify", fails=True)[login]["detail"])


class UnprovenAccess(AccessCase):
    def test_login_that_cannot_be_compared_or_stored_fails_alone(self):
        cluster, vault = self.cluster, start_vault(self.cluster)
        vault.write("sys/mounts/ops", type="transit")
        vault.write("ops/keys/logs")
        vault.write("sys/policies/acl/ops", policy='path "ops/encrypt/*" { capabilities = ["update"] }')
        vault.write("sys/auth/jwt", type="jwt")
        keys = [cluster.directory / f"{name}.key" for name in ("old", "new")]
        pems = [create_jwks(key) and run("openssl", "rsa", "-in", key, "-pubout") for key in keys]
        vault.write("auth/jwt/config", jwt_validation_pubkeys=pems)
        role = {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "vault", "bound_subject": "ci"}
        vault.write("auth/jwt/role/ci", token_policies="ops", **role)
        token = vault.write("auth/token/create", policies=["ops"], period="24h", no_default_policy=True)
        login, fixed = "auth/jwt/ci", "auth/token/NO-DEFAULT+ops"
        encrypt = ("PUT", "ops/encrypt/logs", {"plaintext": TEXT})

        step("logins that exceed a namespace's limits do not keep the keys from moving")
        blocks = [f'path "ops/+/{index}-{"x" * 100}*" {{ capabilities = ["update"] }}' for index in range(25)]
        vault.write("sys/policies/acl/large", policy="\n".join(blocks))
        vault.write("auth/jwt/role/large", token_policies="large", **role)
        items = self.items(vault, "apply", "--yes", fails=True)
        self.assertEqual(items["ops/logs"]["action"], "create")
        self.assertIn("`like` patterns", items["auth/jwt/large"]["detail"])
        items = self.items(vault, "apply", "--exclude", "auth/jwt/large")
        vault.read("auth/jwt/role/large", "DELETE")
        client = self.new.using(cluster.cli("auth", "login-role", "create-token", items[fixed]["target"]).strip())
        self.assertTrue(is_allowed(client, encrypt))

        step("a token that cannot read the logins does not finish the move")
        policy = [f'path "{path}" {{ capabilities = ["read", "list", "update"] }}' for path in ("sys/mounts*", "ops/*")]
        vault.write("sys/policies/acl/keys-only", policy="\n".join(policy))
        weak = vault.using(vault.write("auth/token/create", policies=["keys-only"], ttl="1h")["client_token"])
        self.assertIn("403", self.items(weak, "finish", fails=True)[login]["detail"])
        self.items(weak, "verify", "--exclude", "auth")

        step("that token makes a key exportable only if the unread policies are accepted")
        vault.write("ops/keys/later")
        self.assertIn("403", self.items(weak, "apply", "ops/later", "--yes", fails=True)["sys/policies/acl"]["detail"])
        self.assertFalse(vault.read("ops/keys/later")["exportable"])
        self.items(weak, "apply", "ops/later", "--yes", "--accept-wider", "sys/policies/acl=export")

        step("a signing key that Vault no longer trusts stops the move")
        now = int(time.time())
        claims = {"iss": "ci", "sub": "ci", "aud": "vault", "iat": now, "exp": now + 3600}
        logins = [("PUT", "auth/jwt/login", {"role": "ci", "jwt": sign_jwt(key, claims)}) for key in keys]
        self.assertEqual([self.new.send(*request)[0] for request in logins], [200, 200])
        vault.write("auth/jwt/config", jwt_validation_pubkeys=pems[1])
        self.assertIn("other keys", self.items(vault, "verify", fails=True)["auth/jwt"]["detail"])
        self.items(vault, "apply", "--overwrite", "auth/jwt")
        self.assertEqual([self.new.send(*request)[0] for request in logins], [400, 200])

        step("a restriction of the algorithms stops the move until it is accepted")
        vault.write("auth/jwt/config", jwt_validation_pubkeys=pems[1], jwt_supported_algs="PS256")
        self.assertIn("jwt_supported_algs", self.items(vault, "verify", fails=True)["auth/jwt"]["detail"])
        self.items(vault, "verify", "--accept-wider", "auth/jwt=algorithms")
        vault.write("auth/jwt/config", jwt_validation_pubkeys=pems[1], jwt_supported_algs=[])

        step("the login of a replaced token still follows its policies")
        vault.write("auth/token/revoke-accessor", accessor=token["accessor"])
        self.assertEqual(self.items(vault, "verify")[fixed]["action"], "verified")
        self.assertEqual(self.items(vault, "apply")[fixed]["action"], "unchanged")
        vault.write("sys/policies/acl/ops", policy='path "ops/decrypt/*" { capabilities = ["update"] }')
        self.assertIn("ops/encrypt/logs", self.items(vault, "verify", fails=True)[fixed]["detail"])
        self.items(vault, "apply")
        self.assertFalse(is_allowed(client, encrypt))

        step("fixed tokens that cannot move as they are get advice")
        vault.write("sys/policies/acl/admin", policy='path "auth/token/*" { capabilities = ["update", "sudo"] }')
        vault.write("sys/auth/userpass", type="userpass")
        vault.write("auth/userpass/users/alice", password="secret", token_policies="admin")
        alice = vault.using(vault.write("auth/userpass/login/alice", password="secret")["client_token"])
        alice.write("auth/token/create", policies=["ops"], period="24h")
        self.assertIn("-orphan", self.items(vault, "plan")["auth/token/ops"]["detail"])
        alice.write("auth/token/create", policies=["ops"], period="24h", no_parent=True)
        vault.write("auth/token/roles/site", token_bound_cidrs="10.0.0.0/8")
        vault.write("auth/token/create/site", policies=["ops"], period="24h")
        self.assertIn("different `bound_cidrs`", str(self.items(vault, "plan")["auth/token/ops"]))

        step("a key or a mount that Vault has deleted is reported")
        vault.write("ops/keys/logs/config", deletion_allowed=True)
        vault.read("ops/keys/logs", "DELETE")
        self.assertIn("destroy it here", str(self.items(vault, "verify")["ops/logs"]))
        vault.read("sys/mounts/ops", "DELETE")
        self.assertIn("requests on `ops`", self.items(vault, "verify", fails=True)[login]["detail"])
        vault.write("sys/mounts/ops", type="transit")

        step("MFA for a login stops the move")
        method = vault.write("identity/mfa/method/totp", issuer="shop")["method_id"]
        vault.write("identity/mfa/login-enforcement/all", mfa_method_ids=[method], auth_method_types=["jwt"])
        self.assertIn("can no longer move", self.items(vault, "verify", fails=True)[login]["detail"])
