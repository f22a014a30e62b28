"""A Keycloak server with HTTPS, realms set up as in docs/operate/sso.md, and a browser that fills in its forms."""

import hashlib
import hmac
import json
import re
import ssl
import time
import urllib.error
import urllib.parse
import urllib.request
from base64 import urlsafe_b64encode
from html.parser import HTMLParser

from . import tools
from .process import TIMEOUT, CommandFailed, free_port, run, wait_for

PASSWORD = "acceptance-password"
CLIENT_SECRET = "acceptance-secret"
OTP_SECRET = "acceptance-otp-secret"
# The value of the claim `org` in ID tokens, and by default in the tokens of services.
ORGANIZATION = "acme"
# The public client with which `chancery auth login` logs in.
LOGIN_CLIENT = "chancery"
# The client that owns a realm's stream of security events, and the audience of those events.
RECEIVER_CLIENT = "chancery-events"
RECEIVER_SCOPE = "ssf.read ssf.manage"
SESSION_REVOKED = "https://schemas.openid.net/secevent/caep/event-type/session-revoked"


def base64url(data):
    return urlsafe_b64encode(data).decode().rstrip("=")


class Keycloak:
    """Stops with the cluster. It trusts the cluster's CA, so that it can push security events."""

    def __init__(self, cluster):
        self.ca_file, certificate, key = create_certificate(cluster.directory, "keycloak")
        port = free_port()
        self.url = f"https://127.0.0.1:{port}"
        script, env = tools.keycloak()
        command = [script, "start", "--optimized", "--cache=local", f"--hostname={self.url}"]
        command += ["--http-host=127.0.0.1", f"--https-port={port}"]
        command += [f"--https-certificate-file={certificate}", f"--https-certificate-key-file={key}"]
        command += [f"--truststore-paths={cluster.write('keycloak-trust.pem', cluster.cli('ca', 'root'))}"]
        command += ["--bootstrap-admin-client-id=admin", f"--bootstrap-admin-client-secret={CLIENT_SECRET}"]
        # By default, Keycloak pushes only to public addresses, and every 30 seconds.
        command += ["--spi-ssf-transmitter--default--allow-insecure-push-targets=true"]
        command += ["--spi-ssf-transmitter--default--outbox-drainer-interval=1s"]
        self._process = cluster.spawn("keycloak", command, env=env)
        self.master = Realm(self, "master")

    def wait_until_ready(self):
        wait_for("Keycloak", lambda: self._process.assert_running() or self.master.client_token("admin"), 5 * TIMEOUT)

    def add_realm(self, name):
        """Creates a realm with the login client, in which ID tokens report the groups and the factors used."""
        self.admin("POST", "", {"realm": name, "enabled": True, "attributes": {"ssf.transmitterEnabled": "true"}})
        realm = Realm(self, name)
        in_token = {"id.token.claim": "true"}
        mappers = [
            _mapper("group-membership", in_token | {"claim.name": "groups", "full.path": "false"}),
            _mapper("amr", in_token),
            _mapper("hardcoded-claim", in_token | {"claim.name": "org", "claim.value": ORGANIZATION}),
        ]
        client = {
            "clientId": LOGIN_CLIENT,
            "publicClient": True,
            "redirectUris": ["http://127.0.0.1/callback"],
            "attributes": {
                "pkce.code.challenge.method": "S256",
                "oauth2.device.authorization.grant.enabled": "true",
                "post.logout.redirect.uris": realm.url,
            },
            "protocolMappers": mappers,
        }
        realm.admin("POST", "/clients", client)
        references = {"auth-username-password-form": "pwd", "auth-otp-form": "otp"}
        for execution in realm.admin("GET", "/authentication/flows/browser/executions"):
            if reference := references.get(execution.get("providerId")):
                config = {"default.reference.value": reference, "default.reference.maxAge": "36000"}
                path = f"/authentication/executions/{execution['id']}/config"
                realm.admin("POST", path, {"alias": reference, "config": config})
        return realm

    def admin(self, method, path, body=None):
        """Calls the admin API below /admin/realms."""
        return self.request(method, f"{self.url}/admin/realms{path}", self.master.client_token("admin"), body)

    def request(self, method, url, token=None, body=None, form=None):
        """Returns the parsed response, or the ID of the created object if the response has only a location."""
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        data = form and urllib.parse.urlencode(form).encode()
        if body is not None:
            data, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
        with _open(self.opener(), urllib.request.Request(url, data, headers, method=method)) as response:
            text = response.read()
            return json.loads(text) if text else response.headers.get("Location", "").rpartition("/")[2]

    def opener(self, *handlers):
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca_file))
        return urllib.request.build_opener(urllib.request.ProxyHandler({}), tls, *handlers)


class Realm:
    def __init__(self, keycloak, name):
        self.name = name
        self.url = f"{keycloak.url}/realms/{name}"
        self.token_url = f"{self.url}/protocol/openid-connect/token"
        self._keycloak = keycloak

    def admin(self, method, path, body=None):
        return self._keycloak.admin(method, f"/{self.name}{path}", body)

    def add_group(self, name):
        return self.admin("POST", "/groups", {"name": name})

    def add_user(self, name, groups=(), otp=False):
        """Creates a user with PASSWORD and optionally a second factor, and returns its ID."""
        credentials = [{"type": "password", "value": PASSWORD}]
        if otp:
            settings = json.dumps({"subType": "totp", "digits": 6, "period": 30, "algorithm": "HmacSHA1"})
            secret = json.dumps({"value": OTP_SECRET})
            credentials.append({"type": "otp", "secretData": secret, "credentialData": settings})
        profile = {"firstName": name, "lastName": "Example", "email": f"{name}@example.org", "emailVerified": True}
        user = {"username": name, "enabled": True, "groups": list(groups), "credentials": credentials}
        return self.admin("POST", "/users", user | profile)

    def add_service(self, name, audience, organization=ORGANIZATION, lifetime=3600):
        """Creates a client whose `client_token` has this audience, `org` claim and lifetime in seconds."""
        in_token = {"access.token.claim": "true"}
        mappers = [
            _mapper("audience", in_token | {"included.custom.audience": audience}),
            _mapper("hardcoded-claim", in_token | {"claim.name": "org", "claim.value": organization}),
        ]
        self._add_confidential_client(name, {"access.token.lifespan": str(lifetime)}, protocolMappers=mappers)

    def client_token(self, client, **parameters):
        """An access token from the client credentials grant."""
        form = {"grant_type": "client_credentials", "client_id": client, "client_secret": CLIENT_SECRET}
        return self._keycloak.request("POST", self.token_url, form=form | parameters)["access_token"]

    def id_token(self, browser):
        """An ID token of the browser's user for the login client, from the device flow."""
        client, verifier = {"client_id": LOGIN_CLIENT}, "v" * 64
        challenge = base64url(hashlib.sha256(verifier.encode()).digest())
        form = client | {"scope": "openid", "code_challenge": challenge, "code_challenge_method": "S256"}
        device = self._keycloak.request("POST", f"{self.url}/protocol/openid-connect/auth/device", form=form)
        browser.visit(device["verification_uri_complete"])
        form = client | {"grant_type": "urn:ietf:params:oauth:grant-type:device_code", "code_verifier": verifier}
        form["device_code"] = device["device_code"]
        return self._keycloak.request("POST", self.token_url, form=form)["id_token"]

    def sign_out(self, browser):
        """Ends the browser's session, as its user would."""
        # Without a redirect, Keycloak 26.7 fails to create the security event.
        query = urllib.parse.urlencode({"client_id": LOGIN_CLIENT, "post_logout_redirect_uri": self.url})
        browser.visit(f"{self.url}/protocol/openid-connect/logout?{query}")

    def add_event_stream(self, push_url=None):
        """Creates the stream of session revocations, and returns its endpoint. Without `push_url`, it is polled."""
        attributes = {"ssf.enabled": "true", "ssf.defaultSubjects": "ALL", "ssf.streamAudience": RECEIVER_CLIENT}
        delivery = {"method": "urn:ietf:rfc:8936"}
        if push_url:
            attributes["ssf.validPushUrls"] = push_url
            delivery = {"method": "urn:ietf:rfc:8935", "endpoint_url": push_url}
        self._add_confidential_client(RECEIVER_CLIENT, attributes, optionalClientScopes=RECEIVER_SCOPE.split())
        metadata = self._keycloak.request("GET", f"{self.url}/.well-known/ssf-configuration")
        token = self.client_token(RECEIVER_CLIENT, scope=RECEIVER_SCOPE)
        stream = {"delivery": delivery, "events_requested": [SESSION_REVOKED]}
        stream = self._keycloak.request("POST", metadata["configuration_endpoint"], token, stream)
        return stream["delivery"]["endpoint_url"]

    def signing_keys(self):
        """The realm's RS256 keys by key ID."""
        return {key["kid"]: key for key in self.admin("GET", "/keys")["keys"] if key["algorithm"] == "RS256"}

    def add_signing_key(self):
        """Generates a key that signs all new tokens. The older keys stay published."""
        priority = str(max(key["providerPriority"] for key in self.signing_keys().values()) + 1)
        provider = {"providerId": "rsa-generated", "providerType": "org.keycloak.keys.KeyProvider"}
        self.admin("POST", "/components", provider | {"name": f"rsa-{priority}", "config": {"priority": [priority]}})

    def withdraw_signing_key(self, key_id):
        self.admin("DELETE", f"/components/{self.signing_keys()[key_id]['providerId']}")

    def _add_confidential_client(self, name, attributes, **settings):
        client = {"clientId": name, "secret": CLIENT_SECRET, "attributes": attributes}
        flows = {"serviceAccountsEnabled": True, "standardFlowEnabled": False}
        self.admin("POST", "/clients", client | flows | settings)


class Browser:
    """One user's browser. Its cookies keep the user's session at Keycloak from one login to the next."""

    def __init__(self, keycloak, user, name_field="username"):
        self.user, self._name_field, self.page = user, name_field, ""
        self._opener = keycloak.opener(urllib.request.HTTPCookieProcessor())

    def visit(self, url):
        """Opens a page and submits forms until none is left. Returns the names of the fields that it filled in."""
        filled, data = [], None
        for _ in range(6):
            with _open(self._opener, urllib.request.Request(url, data)) as response:
                self.page = response.read().decode()
            form = _Form(self.page)
            if form.action is None or re.fullmatch("/console/~.*/logout", form.action):
                return filled
            answers = {self._name_field: self.user, "password": PASSWORD, "otp": _one_time_password(), "accept": "Yes"}
            answers = {name: value for name, value in answers.items() if name in form.fields}
            filled += answers
            url = urllib.parse.urljoin(response.url, form.action)
            data = urllib.parse.urlencode(form.hidden | answers).encode()
        raise AssertionError(f"Keycloak still shows a form at {url}, after {filled}")


class _Form(HTMLParser):
    """The first form of a page."""

    def __init__(self, page):
        super().__init__()
        self.action, self.fields, self.hidden = None, set(), {}
        self.feed(page.partition("</form>")[0])

    def handle_starttag(self, tag, attributes):
        attributes = dict(attributes)
        if tag == "form":
            self.action = attributes["action"]
        elif tag in ("input", "button") and "name" in attributes:
            self.fields.add(attributes["name"])
            if attributes.get("type") == "hidden":
                self.hidden[attributes["name"]] = attributes.get("value") or ""


def _open(opener, request):
    try:
        return opener.open(request, timeout=TIMEOUT)
    except urllib.error.HTTPError as error:
        with error:
            raise CommandFailed(f"{error.url} returned {error.code}: {error.read().decode()}") from None


def _mapper(kind, config):
    return {"name": kind, "protocol": "openid-connect", "protocolMapper": f"oidc-{kind}-mapper", "config": config}


def _one_time_password():
    """The current code for OTP_SECRET (RFC 6238)."""
    digest = hmac.digest(OTP_SECRET.encode(), (int(time.time()) // 30).to_bytes(8, "big"), "sha1")
    offset = digest[-1] & 0xF
    return f"{(int.from_bytes(digest[offset : offset + 4], 'big') & 0x7FFFFFFF) % 10**6:06}"


def create_certificate(directory, server):
    """Returns the files of a new CA certificate, and of a certificate and key for 127.0.0.1."""
    ca, ca_key, certificate, key = (directory / f"{server}{name}" for name in ("-ca.pem", "-ca.key", ".pem", ".key"))
    create = [tools.require("openssl"), "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "group:P-256"]
    run(*create, "-subj", f"/CN={server} CA", "-addext", "keyUsage=keyCertSign", "-keyout", ca_key, "-out", ca)
    leaf = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    run(*create, "-subj", f"/CN={server}", *leaf, "-CA", ca, "-CAkey", ca_key, "-keyout", key, "-out", certificate)
    return ca, certificate, key
