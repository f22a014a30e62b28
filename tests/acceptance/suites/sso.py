"""Logins, bearer tokens, SCIM and security events against Keycloak, on a cluster with a history.

docs/operate/sso.md describes the same setup for users.
"""

import hmac
import json
import os
import re
import ssl
import time
import unittest
import urllib.request
from base64 import urlsafe_b64decode
from types import SimpleNamespace

from harness import tools
from harness.cluster import Cluster, spiffe_id
from harness.keycloak import (
    CLIENT_SECRET,
    LOGIN_CLIENT,
    ORGANIZATION,
    RECEIVER_CLIENT,
    SESSION_REVOKED,
    Browser,
    Keycloak,
    base64url,
)
from harness.oidc_provider import OidcProvider
from harness.process import TIMEOUT, CommandFailed, free_port, run, step, wait_for

ISSUER_KEYS_REFRESH_SECONDS = 300
# The CLI's exit code if the caller is not authenticated or not authorized.
DENIED = 4
SCIM = "urn:ietf:params:scim"

# Set by `setUpModule`. Each realm is an identity provider of the same name. `corp` is polled, and `partner` pushes.
cluster = keycloak = corp = partner = None
# The cluster's audience, the hash of its key, and its CA file.
audience = cluster_key = ca_file = None


def setUpModule():
    global cluster, keycloak, corp, partner, audience, cluster_key, ca_file
    step("install the tools")
    tools.require("curl")
    tools.keycloak()
    tools.scim2()
    tools.oidc_provider()

    step("start Keycloak")
    cluster = Cluster().__enter__()
    unittest.addModuleCleanup(lambda: cluster.__exit__(None, SsoTest.failure, None))
    SsoTest.failure = "the setup failed"
    cluster_key = cluster.init()["cluster_key_hash"]
    ca_file = cluster.write("ca.pem", cluster.cli("ca", "root"))
    keycloak = Keycloak(cluster)
    keycloak.wait_until_ready()
    corp, partner = keycloak.add_realm("corp"), keycloak.add_realm("partner")

    step("form the cluster")
    secret_file = cluster.write("client-secret", CLIENT_SECRET)
    secret_file.chmod(0o600)
    # The first node reads this when `add_history` restarts it.
    cluster.config = f"""
        [[signals.poll]]
        identity_provider = "corp"
        url = "{corp.add_event_stream()}"
        token_url = "{corp.token_url}"
        client_id = "{RECEIVER_CLIENT}"
        client_secret_file = "{secret_file}"
        scope = "ssf.read"
        ca_file = "{keycloak.ca_file}"
        interval = "1s"
    """
    cluster.add_node()
    cluster.add_node()
    cluster.add_history()
    cluster.cli("key", "create", "cards")

    step("trust the realms")
    for realm in (corp, partner):
        settings = ["--client-id", LOGIN_CLIENT, "--username-claim", "preferred_username"]
        settings += ["--accept-bearer-jwts", "--require-claim", f"org={ORGANIZATION}"]
        settings += ["--signals-audience", RECEIVER_CLIENT, "--ca-file", keycloak.ca_file]
        cluster.cli("auth", "identity-provider", "create", realm.name, "--url", realm.url, *settings)
        wait_for(f"the keys of {realm.name}", lambda: describe(realm)["status"] == "IDENTITY_PROVIDER_STATUS_READY")
    audience = describe(corp)["audience"]
    SsoTest.failure = None


def describe(realm):
    return cluster.json("auth", "identity-provider", "describe", realm.name)


def follower():
    leader = cluster.leader()
    return next(node for node in cluster.nodes if node is not leader)


def curl(path, token=None, body=None, method=None, media_type="application/json", node=None):
    """Calls `node` or a follower. Returns the HTTP status and the parsed body. A string `body` is sent unchanged."""
    command = ["curl", "--silent", "--show-error", "--noproxy", "*", "--cacert", ca_file]
    command += ["-H", f"Authorization: Bearer {token}"] if token else []
    command += ["-X", method] if method else []
    if body is not None:
        command += ["-H", f"Content-Type: {media_type}", "-d", body if isinstance(body, str) else json.dumps(body)]
    output = run(*command, "--write-out", "%{http_code}", f"https://{(node or follower()).address}{path}")
    return int(output[-3:]), json.loads(output[:-3] or "null")


def encrypt(token, key="cards"):
    """The HTTP status of an Encrypt call. A denial is 404 if the caller has no role on the key."""
    return curl(f"/v1/namespaces/default/keys/{key}:encrypt", token, {"plaintext": "aGk="})[0]


def grant(principal, role="key-user", *scope):
    cluster.cli("role", "grant", principal, role, *(scope or ("--namespace", "default")))


def service_token(realm, name, **options):
    """Creates a client in Keycloak and returns its JWT, which is valid for the cluster unless `options` differ."""
    realm.add_service(name, **{"audience": audience} | options)
    return realm.client_token(name)


def decode(token):
    """The header and the claims of a JWT."""
    return [json.loads(urlsafe_b64decode(f"{part}==")) for part in token.split(".")[:2]]


def encode(header, claims):
    """The part of a JWT that is signed."""
    return ".".join(base64url(json.dumps(part).encode()) for part in (header, claims))


def with_claims(token, **changes):
    """A JWT with changed claims, and its original header and signature."""
    header, _, signature = token.split(".")
    return f"{header}.{base64url(json.dumps(decode(token)[1] | changes).encode())}.{signature}"


def own_key(name):
    """The file and the public JWK of an RSA key that Keycloak does not have."""
    key = cluster.directory / f"{name}.key"
    if not key.exists():
        run("openssl", "genrsa", "-out", key, "2048")
    modulus = bytes.fromhex(run("openssl", "rsa", "-in", key, "-noout", "-modulus").partition("=")[2])
    return key, {"kty": "RSA", "e": "AQAB", "n": base64url(modulus)}


def sign_with_own_key(header, claims, name="attacker"):
    """A JWT that is signed by `own_key(name)`. If the header has the field `jwk`, it gets that key."""
    (key, jwk), signature = own_key(name), cluster.directory / f"{name}.sig"
    if "jwk" in header:
        header = header | {"jwk": jwk}
    run("openssl", "dgst", "-sha256", "-sign", key, "-out", signature, input=encode(header, claims))
    return f"{encode(header, claims)}.{base64url(signature.read_bytes())}"


def forgeries(realm, token):
    """Variants of a valid JWT that an attacker can make without the realm's private key, by description."""
    header, claims = decode(token)
    signed = token.rpartition(".")[0]
    # A verifier that lets the token choose the algorithm uses the public key as an HMAC key.
    public_key = realm.signing_keys()[header["kid"]]["publicKey"]
    pem = "\n".join(["-----BEGIN PUBLIC KEY-----", *re.findall(".{1,64}", public_key), "-----END PUBLIC KEY-----\n"])
    symmetric = encode(header | {"alg": "HS256"}, claims)
    return {
        "changed claims": with_claims(token, preferred_username="alice"),
        "no signature": f"{signed}.",
        "algorithm none": f"{encode(header | {'alg': 'none'}, claims)}.",
        "HMAC with the public key": f"{symmetric}.{base64url(hmac.digest(pem.encode(), symmetric.encode(), 'sha256'))}",
        "another key with the same ID": sign_with_own_key(header, claims),
        "a key in the header": sign_with_own_key(header | {"kid": "attacker", "jwk": None}, claims),
    }


class User:
    """A person with an account in Keycloak, a browser and a credentials directory."""

    def __init__(self, name, realm=None, **account):
        self.realm = realm or corp
        self.id = self.realm.add_user(name, **account)
        self.name, self.principal = name, f"users/{self.realm.name}/{name}"
        self.browser = Browser(keycloak, name)
        self._commands = 0

    def login(self, *flags):
        """Runs `chancery auth login` against a follower. Returns the fields that the user filled in at Keycloak."""
        target = ["--identity-provider", self.realm.name, "--cluster-key", cluster_key]
        login = self.start("auth", "login", *target, "--no-browser", *flags)
        url = re.compile("(https://.*)\n")
        self.login_url = wait_for("the URL", lambda: login.assert_running() or url.search(login.log.read_text()))[1]
        filled = self.browser.visit(self.login_url)
        if login.child.wait(TIMEOUT) != 0:
            raise CommandFailed(f"the login exited with {login.child.returncode}:\n{login.log.read_text()}")
        return filled

    def start(self, *arguments):
        """Starts a command against a follower."""
        self._commands += 1
        env = cluster.cli_environment(self.name, follower())
        return cluster.spawn(f"{self.name}-{self._commands}", [tools.chancery(), *arguments], env=env)

    def cli(self, *arguments, **options):
        return cluster.cli(*arguments, credentials=self.name, **options)

    def whoami(self, **options):
        return cluster.json("auth", "whoami", credentials=self.name, **options)

    def encrypt(self, key="cards"):
        return self.cli("encrypt", key, "--out", cluster.directory / f"{self.name}.enc", input="order 42")

    def create_token(self, *flags):
        return self.cli("auth", "token", "create", *flags).strip()

    def follow_audit_log(self):
        """Starts `audit tail --follow`, and returns once it has printed a record that was written after it started."""
        grant(self.principal, "auditor", "--cluster-wide")
        tail = self.start("audit", "tail", "--follow", "--action", "CreateKey")
        for key in (f"{self.name}-first", f"{self.name}-second"):
            cluster.cli("key", "create", key)
            wait_for(f"the record of {key}", lambda: tail.assert_running() or key in tail.log.read_text())
        return tail


class SsoTest(unittest.TestCase):
    # Makes the cluster keep its logs.
    failure = None

    def run(self, result):
        super().run(result)
        if not result.wasSuccessful():
            SsoTest.failure = "a test failed"

    def assert_accepted(self, token, principal):
        for node in cluster.nodes:
            status, body = curl("/v1/whoami", token, node=node)
            self.assertEqual((status, body.get("principal")), (200, principal), f"{node}: {body}")

    def assert_rejected(self, token):
        """Every node rejects the token now."""
        for node in cluster.nodes:
            status, body = curl("/v1/whoami", token, node=node)
            self.assertEqual(status, 401, f"{node}: {body}")
            self.assertEqual(body["error"]["details"][0]["reason"], "CREDENTIAL_REJECTED")

    def wait_until_rejected(self, token, timeout=TIMEOUT):
        for node in cluster.nodes:
            wait_for(f"{node} to reject the token", lambda: curl("/v1/whoami", token, node=node)[0] == 401, timeout)
        self.assert_rejected(token)

    def assert_denied(self, reason, call, *arguments, **options):
        with self.assertRaisesRegex(CommandFailed, f"(?s)exited with {DENIED}:.*{reason}"):
            call(*arguments, **options)

    def assert_has_no_access(self, user):
        """The user cannot encrypt, and does not even learn that the key exists."""
        with self.assertRaisesRegex(CommandFailed, "you may not see it .NOT_FOUND"):
            user.encrypt()
        self.assert_audited(user.principal, "Encrypt", "deny")

    def assert_login_ended(self, user):
        for node in cluster.nodes:
            self.assert_denied("CREDENTIAL_REJECTED", user.whoami, node=node)

    def assert_stream_ends(self, tail):
        self.assertEqual(tail.child.wait(TIMEOUT), DENIED, tail.log.read_text())

    def assert_audited(self, principal, action, outcome, **detail):
        def is_recorded():
            records = cluster.json("audit", "search", "--principal", principal, "--action", action)["records"]
            return any(each["outcome"] == outcome and detail.items() <= each["detail"].items() for each in records)

        wait_for(f"a record of {action} by {principal} with {outcome} and {detail}", is_recorded)


class BearerTokens(SsoTest):
    def test_client_credentials_jwt_has_only_the_granted_role(self):
        token, principal = service_token(corp, "deploy"), "users/corp/service-account-deploy"
        self.assert_accepted(token, principal)
        self.assertEqual(encrypt(token), 404)
        self.assert_audited(principal, "Encrypt", "deny")
        grant(principal, "key-user", "--namespace", "default", "--key", "cards")
        cluster.cli("key", "create", "releases")
        self.assertEqual((encrypt(token), encrypt(token, "releases")), (200, 404))
        grant(principal, "key-user", "--namespace", "default", "--key", "releases")
        self.assertEqual(encrypt(token, "releases"), 200)
        env = {"CHANCERY_TOKEN": token, "CHANCERY_ADDR": follower().address, "CHANCERY_CLUSTER_KEY": cluster_key}
        caller = json.loads(run(tools.chancery(), "auth", "whoami", "-o", "json", env=env))
        self.assertEqual((caller["principal"], caller["credential"]), (principal, "jwt"))

    def test_expired_tokens_are_rejected(self):
        jwt = service_token(corp, "brief", lifetime=15)
        self.assert_accepted(jwt, "users/corp/service-account-brief")
        # An access token must not outlive the credential that created it.
        status, created = curl("/v1/accessTokens", jwt, {"ttl": "3600s"})
        self.assertEqual(status, 200, created)
        self.assert_accepted(created["token"], "users/corp/service-account-brief")
        wait_for("the expiry time", lambda: time.time() > decode(jwt)[1]["exp"])
        self.assert_rejected(jwt)
        self.assert_rejected(created["token"])

    def test_forged_tokens_are_rejected(self):
        jwt = service_token(corp, "victim")
        created = cluster.cli("auth", "token", "create").strip()
        wrong_secret = {"an access token with another secret": created[:-1] + ("1" if created[-1] == "0" else "0")}
        for description, forged in (forgeries(corp, jwt) | wrong_secret).items():
            with self.subTest(description):
                self.assert_rejected(forged)
        self.assert_accepted(jwt, "users/corp/service-account-victim")
        self.assert_accepted(created, "operators/root")

    def test_jwts_for_another_audience_or_without_trust_are_rejected(self):
        for description, token in {
            "another cluster": service_token(corp, "other-cluster", audience=f"urn:chancery:{'0' * 32}"),
            "the login client": service_token(corp, "other-client", audience=LOGIN_CLIENT),
            "an ID token": corp.id_token(User("ivan").browser),
            "another organization": service_token(corp, "outsider", organization="other"),
            "an untrusted realm": service_token(keycloak.master, "stranger"),
        }.items():
            with self.subTest(description):
                self.assert_rejected(token)

    def test_workload_uses_its_svids(self):
        socket, workload = cluster.add_agent("edge"), spiffe_id("billing")
        cluster.cli("entry", "create", "billing", "--parent", "agents/edge", "--selector", f"unix:uid:{os.getuid()}")
        grant(workload)

        def jwt_svid(audience):
            return cluster.cli("agent", "svid", "token", "--socket", socket, "--audience", audience).strip()

        def as_workload(*arguments):
            flags = ["--svid", "--addr", follower().address, "--cluster-key", cluster_key]
            return run(tools.chancery(), *flags, *arguments, env={"SPIFFE_ENDPOINT_SOCKET": f"unix://{socket}"})

        token = wait_for("a JWT-SVID", lambda: jwt_svid(audience))
        self.assert_accepted(token, workload)
        self.assertEqual(encrypt(token), 200)
        self.assert_rejected(jwt_svid("another-service"))
        self.assert_rejected(with_claims(token, sub=spiffe_id("other")))

        caller = json.loads(as_workload("auth", "whoami", "-o", "json"))
        self.assertEqual((caller["principal"], caller["credential"]), (workload, "x509-svid"))
        as_workload("encrypt", "cards", "--out", cluster.directory / "billing.enc")
        self.assert_denied("PERMISSION_DENIED", as_workload, "key", "create", "by-billing")

        cluster.cli("security", "identity", "quarantine", "billing")
        self.assert_rejected(token)


class Claims(SsoTest):
    """Providers whose tokens the tests sign themselves. They all have one URL, as Kubernetes clusters do by default."""

    url = "https://kubernetes.default.svc"

    def test_forbid_on_a_group_cannot_be_avoided(self):
        claim = "https://example.org/groups"
        self.add_provider("plain")
        self.add_provider("namespaced", "--groups-claim", claim)
        grant("users/plain/eve")
        grant("users/namespaced/eve")
        members = [f"--member=identityProviders/{name}/groups/Contractors" for name in ("plain", "namespaced")]
        cluster.cli("auth", "group", "create", "contractors", *members)
        self.forbid("contractors", 'principal in Group::"contractors"')
        for provider, claims, status in [
            ("plain", {"groups": ["Staff"]}, 200),
            ("plain", {"groups": ["Contractors"]}, 403),
            ("plain", {"groups": {"Contractors": {}}}, 401),
            ("plain", {"hasgroups": True}, 401),
            ("namespaced", {claim: ["Staff"]}, 200),
            ("namespaced", {claim: ["Contractors"]}, 403),
        ]:
            with self.subTest(claims):
                self.assertEqual(encrypt(self.token(provider, **claims)), status)

    def test_forbid_on_a_user_ignores_case(self):
        self.add_provider("cased", "--username-claim", "email")
        self.forbid("eve", 'principal == User::"cased/eve@corp.example"')
        for email, status in (("Adam@corp.example", 200), ("Eve@corp.example", 403)):
            grant(f"users/cased/{email}")
            self.assertEqual(encrypt(self.token("cased", email=email, email_verified=True)), status, email)

    def test_email_must_be_verified_unless_the_provider_opts_out(self):
        self.add_provider("mail", "--username-claim", "email")
        absent, null, false, true = (
            self.token("mail", email="root@corp.example", **claims)
            for claims in ({}, *({"email_verified": value} for value in (None, False, True)))
        )
        self.assert_accepted(true, "users/mail/root@corp.example")
        for token in (absent, null, false):
            self.assert_rejected(token)
        cluster.cli("auth", "identity-provider", "update", "mail", "--require-verified-email=false")
        self.assert_accepted(absent, "users/mail/root@corp.example")
        self.assert_rejected(false)

    def test_providers_with_one_url_have_their_own_roles(self):
        self.add_provider("production")
        self.add_provider("staging")
        grant("users/production/eve")
        self.assert_accepted(self.token("staging"), "users/staging/eve")
        self.assertEqual([encrypt(self.token(name)) for name in ("production", "staging", "other")], [200, 404, 401])

    def add_provider(self, name, *flags):
        jwks = cluster.write(f"{name}.jwks", json.dumps({"keys": [own_key(name)[1] | {"kid": "1"}]}))
        settings = ["--url", self.url, "--jwks", jwks, "--accept-bearer-jwts", "--require-claim", "sub=eve"]
        cluster.cli("auth", "identity-provider", "create", name, *settings, *flags)
        self.addCleanup(cluster.cli, "auth", "identity-provider", "delete", name)

    def token(self, provider, **claims):
        now = int(time.time())
        claims |= {"iss": self.url, "aud": audience, "sub": "eve", "iat": now, "exp": now + 600}
        return sign_with_own_key({"alg": "RS256", "kid": "1"}, claims, provider)

    def forbid(self, name, principal):
        policy = cluster.write(f"{name}.cedar", f'forbid ({principal}, action == Action::"Encrypt", resource);\n')
        cluster.cli("apply", policy, "--cluster-wide")


class Login(SsoTest):
    def test_code_flow_with_pkce(self):
        alice = User("alice")
        self.assertEqual(alice.login(), ["username", "password"])
        self.assertRegex(alice.login_url, "response_type=code.*code_challenge_method=S256")
        for node in cluster.nodes:
            caller = alice.whoami(node=node)
            self.assertEqual((caller["principal"], caller["credential"]), (alice.principal, "login"))
        self.assert_audited(alice.principal, "Login", "allow")

    def test_device_flow(self):
        bob = User("bob")
        self.assertEqual(bob.login("--device"), ["username", "password", "accept"])
        self.assertIn("/device?user_code=", bob.login_url)
        self.assertEqual(bob.whoami()["principal"], bob.principal)

    def test_group_mapping_gives_and_withholds_access(self):
        payments = corp.add_group("Payments")
        corp.add_group("Sales")
        partner.add_group("Payments")
        cluster.cli("auth", "group", "create", "payments", "--member", "identityProviders/corp/groups/Payments")
        grant("groups/payments")
        carol, dave = User("carol", groups=["Payments"]), User("dave", groups=["Payments"])
        for member in (carol, dave):
            member.login()
            self.assertEqual(member.whoami()["groups"], ["groups/payments"])
            member.encrypt()
        for outsider in (User("erin", groups=["Sales"]), User("frank", partner, groups=["Payments"])):
            outsider.login()
            self.assert_has_no_access(outsider)

        step("leaving the group in Keycloak applies to the next login, and removing the mapping applies at once")
        corp.admin("DELETE", f"/users/{carol.id}/groups/{payments}")
        carol.login()
        self.assert_has_no_access(carol)
        dave.encrypt()
        cluster.cli("auth", "group", "update", "payments", "--remove", "identityProviders/corp/groups/Payments")
        self.assert_has_no_access(dave)

    def test_id_token_must_be_authentic_unused_and_for_the_login_client(self):
        heidi = User("heidi")
        token = corp.id_token(heidi.browser)
        access_token = {"an access token": service_token(corp, "no-person", audience=LOGIN_CLIENT)}
        for description, forged in (forgeries(corp, token) | access_token).items():
            with self.subTest(description):
                self.assertEqual(curl("/v1/login", body={"idToken": forged})[0], 401)
        status, login = curl("/v1/login", body={"idToken": token})
        self.assertEqual(status, 200, login)
        self.assert_accepted(login["token"], heidi.principal)
        self.assertEqual(curl("/v1/login", body={"idToken": token})[0], 401)

    def test_logout_ends_the_login_and_its_tokens(self):
        grace = User("grace")
        grant(grace.principal)
        grace.login()
        token = grace.create_token()
        self.assert_accepted(token, grace.principal)
        self.assertEqual(encrypt(token), 200)
        self.assertEqual(curl("/v1/accessTokens", token, {})[0], 403, "a token cannot create tokens")
        # A stolen copy shows that the cluster ends the login, and not only the CLI.
        run("cp", "-a", cluster.directory / "grace", cluster.directory / "grace-copy")
        self.assertEqual(cluster.json("auth", "whoami", credentials="grace-copy")["principal"], grace.principal)

        grace.cli("auth", "logout")
        self.assert_rejected(token)
        self.assert_denied("not logged in", grace.whoami)
        self.assert_denied("CREDENTIAL_REJECTED", cluster.cli, "auth", "whoami", credentials="grace-copy")

    def test_policy_requires_a_recent_login(self):
        self.protect("recent", 'context has login_age && context.login_age < duration("20s")')
        judy = User("judy")
        grant(judy.principal)
        judy.login()
        judy.encrypt("recent")
        token = judy.create_token()
        wait_for("the login to be too old", lambda: encrypt(token, "recent") == 403)
        self.assert_audited(judy.principal, "Encrypt", "deny", policy="policies/recent#required")
        judy.encrypt("cards")

        step("the session at Keycloak gives a new login, but not a new authentication")
        self.assertEqual(judy.login(), [])
        self.assert_denied("PERMISSION_DENIED", judy.encrypt, "recent")
        self.assertEqual(judy.login("--reauthenticate"), ["password"])
        judy.encrypt("recent")

    def test_policy_requires_mfa(self):
        self.protect("mfa", "context.mfa")
        ken, lena = User("ken"), User("lena", otp=True)
        for user, fields in ((ken, ["username", "password"]), (lena, ["username", "password", "otp"])):
            grant(user.principal)
            self.assertEqual(user.login(), fields)
            user.encrypt("cards")
        self.assert_denied("PERMISSION_DENIED", ken.encrypt, "mfa")
        self.assert_audited(ken.principal, "Encrypt", "deny", policy="policies/mfa#required")
        lena.encrypt("mfa")
        self.assertEqual((encrypt(ken.create_token(), "mfa"), encrypt(lena.create_token(), "mfa")), (403, 200))
        # The second factor still counts in a later login from the same session at Keycloak.
        self.assertEqual(lena.login(), [])
        lena.encrypt("mfa")

    def protect(self, name, condition):
        """Creates a key, and a cluster policy of the same name that denies it to users unless `condition` holds."""
        cluster.cli("key", "create", name)
        scope = f'principal is User, action, resource == Key::"default/{name}"'
        policy = cluster.write(f"{name}.cedar", f'@id("required")\nforbid ({scope})\nunless {{ {condition} }};\n')
        cluster.cli("apply", policy, "--cluster-wide")


class UserInfo(SsoTest):
    """Logins at npm's oidc-provider, whose ID tokens have no claim but `sub`, and whose clients need a secret."""

    name = "npm"

    @classmethod
    def setUpClass(cls):
        cls.console = f"https://{follower().address}/console"
        port = str(free_port())
        cls.flags = ["--localhost", "--port", port]
        redirects = [f"http://localhost:{port}/callback", f"{cls.console}/callback/{cls.name}"]
        client = {"client_id": LOGIN_CLIENT, "client_secret": CLIENT_SECRET, "redirect_uris": redirects}
        cls.provider = OidcProvider(cluster, [client])
        settings = ["--url", cls.provider.url, "--ca-file", cls.provider.ca_file, "--username-claim", "email"]
        settings += ["--client-id", LOGIN_CLIENT, "--public-client-secret", CLIENT_SECRET]
        settings += ["--require-claim", "groups=team-Yara || groups=team-unverified"]
        cluster.cli("auth", "identity-provider", "create", cls.name, *settings, "--scope", "email", "--scope", "groups")
        cluster.cli("auth", "group", "create", "team", "--member", f"identityProviders/{cls.name}/groups/team-Yara")

    def test_login_reads_the_name_and_groups_from_userinfo(self):
        yara = self.user("Yara")
        yara.login(*self.flags)
        for node in cluster.nodes:
            caller = yara.whoami(node=node)
            self.assertEqual((caller["principal"], caller["groups"]), ("users/npm/yara@example.org", ["groups/team"]))

    def test_console_login_reads_them_too(self):
        cookies = urllib.request.HTTPCookieProcessor()
        both = cluster.write("both-ca.pem", ca_file.read_text() + self.provider.ca_file.read_text())
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=both))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls, cookies)
        site = SimpleNamespace(opener=lambda _: opener)
        browser = Browser(site, "Yara", "login")
        browser.visit(f"{self.console}/login/oidc/{self.name}")
        self.assertIn("users/npm/yara@example.org", browser.page)

    def test_rejected_user_learns_which_claim_is_wrong(self):
        self.assert_denied("`email_verified` claim is true", self.user("unverified").login, *self.flags)
        self.assert_denied("the ID token was rejected", self.user("outsider").login, *self.flags)
        update = ["auth", "identity-provider", "update", self.name]
        cluster.cli(*update, "--scope", "groups")
        self.addCleanup(cluster.cli, *update, "--scope", "email", "--scope", "groups")
        self.assert_denied("the `email` claim is missing", self.user("no-scope").login, *self.flags)

    def user(self, name):
        user = User(name, SimpleNamespace(name=self.name, add_user=lambda name: name))
        user.browser = Browser(self.provider, name, "login")
        return user


class Scim(SsoTest):
    @classmethod
    def setUpClass(cls):
        cls.token = cluster.cli("auth", "identity-provider", "create-scim-token", "corp").strip()

    def test_deactivation_ends_the_login_its_token_and_an_open_stream(self):
        mia, colleague = User("mia"), User("nick")
        resource = self.scim("/Users", {"schemas": [f"{SCIM}:schemas:core:2.0:User"], "userName": mia.name})
        mia.login()
        colleague.login()
        token, tail, other_tail = mia.create_token(), mia.follow_audit_log(), colleague.follow_audit_log()
        self.assert_accepted(token, mia.principal)

        self.set_active(resource, False)
        self.assert_rejected(token)
        self.assert_login_ended(mia)
        cluster.cli("key", "create", "after-deactivation")
        self.assert_stream_ends(tail)
        self.assertNotIn("after-deactivation", tail.log.read_text())
        wait_for("the other stream", lambda: "after-deactivation" in other_tail.log.read_text())
        other_tail.stop()
        self.assert_denied("TOKEN_REJECTED", mia.login, "--reauthenticate")

        step("reactivation allows a new login, and revives nothing")
        self.set_active(resource, True)
        self.assert_rejected(token)
        self.assert_login_ended(mia)
        mia.login("--reauthenticate")
        self.assertEqual(mia.whoami()["principal"], mia.principal)

    def test_only_the_providers_own_token_is_accepted(self):
        self.assertEqual(curl("/scim/v2/corp/Users", self.token)[0], 200)
        self.assertEqual(curl("/scim/v2/corp/Users")[0], 401)
        self.assertEqual(curl("/scim/v2/partner/Users", self.token)[0], 403)
        self.assertEqual(encrypt(self.token), 404)
        self.assert_audited("identityProviders/corp", "Encrypt", "deny")

    def test_provisioned_group_gives_and_withholds_access(self):
        olga = User("olga")
        olga.login()
        cluster.cli("auth", "group", "create", "support", "--member", "identityProviders/corp/groups/Support")
        grant("groups/support")
        self.assert_has_no_access(olga)
        user = self.scim("/Users", {"schemas": [f"{SCIM}:schemas:core:2.0:User"], "userName": olga.name})
        group = {"schemas": [f"{SCIM}:schemas:core:2.0:Group"], "displayName": "Support"}
        group = self.scim("/Groups", group | {"members": [{"value": user["id"]}]})
        olga.encrypt()
        self.patch(f"/Groups/{group['id']}", {"op": "remove", "path": f'members[value eq "{user["id"]}"]'})
        self.assert_has_no_access(olga)

    def test_role_stays_with_a_renamed_group(self):
        users, groups = (User("xena"), User("yuri")), []
        for user, name in zip(users, ("Eng", "Book club")):
            user.login()
            member = self.scim("/Users", {"schemas": [f"{SCIM}:schemas:core:2.0:User"], "userName": user.name})
            group = {"schemas": [f"{SCIM}:schemas:core:2.0:Group"], "displayName": name}
            groups.append(self.scim("/Groups", group | {"members": [{"value": member["id"]}]}))
        cluster.cli("auth", "group", "create", "eng", "--member", "identityProviders/corp/groups/Eng")
        grant("groups/eng")
        for group, name in zip(groups, ("Engineering", "Eng")):
            self.patch(f"/Groups/{group['id']}", {"op": "replace", "path": "displayName", "value": name})
        users[0].encrypt()
        self.assert_has_no_access(users[1])

    def test_display_name_does_not_block_a_deactivation(self):
        zoe = User("zoe")
        resource = self.scim("/Users", {"schemas": [f"{SCIM}:schemas:core:2.0:User"], "userName": zoe.name})
        zoe.login()
        self.patch(f"/Users/{resource['id']}", {"op": "replace", "value": {"active": False, "displayName": "Zoe\tL"}})
        self.assert_login_ended(zoe)

    def test_scim2_tester_passes(self):
        env = {"SCIM_CLI_HEADERS": f"Authorization: Bearer {self.token}", "SSL_CERT_FILE": ca_file, "NO_PROXY": "*"}
        url = f"https://{follower().address}/scim/v2/corp"
        # It fails unless every check succeeds.
        output = run(tools.scim2(), "--url", url, "test", "--verbose", env=env, timeout=5 * TIMEOUT)
        checks = re.findall(r"^SUCCESS (\w+)", output, re.MULTILINE)
        self.assertLessEqual({"object_creation", "object_deletion", "check_replace_attribute"}, set(checks))
        step(f"{len(checks)} checks passed")

    def scim(self, path, body, method=None):
        status, response = curl(f"/scim/v2/corp{path}", self.token, body, method, "application/scim+json")
        self.assertIn(status, (200, 201, 204), response)
        return response

    def patch(self, path, operation):
        self.scim(path, {"schemas": [f"{SCIM}:api:messages:2.0:PatchOp"], "Operations": [operation]}, "PATCH")

    def set_active(self, user, active):
        self.patch(f"/Users/{user['id']}", {"op": "replace", "path": "active", "value": active})


class SecurityEvents(SsoTest):
    def test_forged_event_is_refused(self):
        pat = User("pat", partner)
        pat.login()
        header = {"alg": "RS256", "typ": "secevent+jwt", "kid": next(iter(partner.signing_keys()))}
        claims = {"iss": partner.url, "aud": RECEIVER_CLIENT, "jti": "forged", "iat": int(time.time()) + 1}
        claims |= {"sub_id": {"format": "iss_sub", "iss": partner.url, "sub": pat.id}, "events": {SESSION_REVOKED: {}}}
        event = sign_with_own_key(header, claims)
        status, body = curl("/ssf/partner/events", body=event, media_type="application/secevent+jwt")
        self.assertEqual((status, body["err"]), (400, "authentication_failed"))
        self.assertEqual(pat.whoami()["principal"], pat.principal)

    def test_polled_revocation_ends_the_login_its_token_and_an_open_stream(self):
        self.check_revocation(User("quinn"), User("rita"))

    def test_pushed_revocation_ends_the_login_its_token_and_an_open_stream(self):
        partner.add_event_stream(push_url=f"https://{follower().address}/ssf/partner/events")
        self.check_revocation(User("sam", partner), User("tina", partner))

    def test_signing_out_of_one_session_ends_only_its_login(self):
        wendy, tokens = User("wendy"), []
        laptop, desktop = Browser(keycloak, wendy.name), Browser(keycloak, wendy.name)
        for browser in (laptop, desktop):
            tokens.append(curl("/v1/login", body={"idToken": corp.id_token(browser)})[1]["token"])
            self.assert_accepted(tokens[-1], wendy.principal)
        corp.sign_out(laptop)
        self.wait_until_rejected(tokens[0])
        self.assert_accepted(tokens[1], wendy.principal)

    def check_revocation(self, user, colleague):
        user.login()
        colleague.login()
        token, tail = user.create_token(), user.follow_audit_log()
        self.assert_accepted(token, user.principal)

        user.realm.admin("POST", f"/users/{user.id}/logout")
        self.assert_stream_ends(tail)
        self.assert_audited(f"identityProviders/{user.realm.name}", "ReceiveSecurityEvent", "allow")
        self.wait_until_rejected(token)
        self.assert_login_ended(user)
        self.assertEqual(colleague.whoami()["principal"], colleague.principal)

        self.assertEqual(user.login(), ["username", "password"])
        self.assertEqual(user.whoami()["principal"], user.principal)
        self.assert_rejected(token)


class SigningKeys(SsoTest):
    def test_rollover(self):
        uma, principal = User("uma"), "users/corp/service-account-rollover"
        uma.login()
        old = service_token(corp, "rollover")
        created = curl("/v1/accessTokens", old, {})[1]["token"]

        step("a new key works from its first use, beside the old one")
        corp.add_signing_key()
        new = corp.client_token("rollover")
        self.assertNotEqual(decode(new)[0]["kid"], decode(old)[0]["kid"])
        for token in (new, old, created):
            self.assert_accepted(token, principal)

        step("a login is also the first use of a key")
        corp.add_signing_key()
        victor = User("victor")
        victor.login()
        self.assertEqual(victor.whoami()["principal"], victor.principal)

        step("withdraw the old key, and make the cluster fetch the keys")
        corp.withdraw_signing_key(decode(old)[0]["kid"])
        cluster.cli("auth", "identity-provider", "update", "corp", "--url", corp.url)
        self.wait_until_rejected(old)
        self.assert_rejected(created)
        self.assert_accepted(new, principal)
        self.assertEqual(uma.whoami()["principal"], uma.principal)

        step("polling continues, although the old key signed the leader's token for it")
        token = uma.create_token()
        corp.admin("POST", f"/users/{uma.id}/logout")
        self.wait_until_rejected(token)

    def test_withdrawn_key_stops_working_unattended(self):
        old = service_token(partner, "unattended")
        self.assert_accepted(old, "users/partner/service-account-unattended")
        partner.add_signing_key()
        partner.withdraw_signing_key(decode(old)[0]["kid"])
        step("wait for the periodic refresh")
        self.wait_until_rejected(old, ISSUER_KEYS_REFRESH_SECONDS + 30)
        self.assert_accepted(partner.client_token("unattended"), "users/partner/service-account-unattended")
