"""Identities with a key and a daily routine, and clients that make the same calls through each of the three APIs."""

import contextlib
import hashlib
import hmac
import http.client
import itertools
import json
import math
import os
import queue
import ssl
import threading
import time

from . import tools
from .cluster import spiffe_id
from .process import TIMEOUT, run, wait_for
from .shop import PLAINTEXT

NAMESPACE = "namespaces/default"
KEYS = f"{NAMESPACE}/keys"
DNS_SUFFIX = "shop.example.org"
HOST = "actors"
HOME = "127.0.0.1"
# A group with the admin role. Unlike break-glass admins, its members can be contained.
ADMINS = "groups/actors"
ROUTINE_RECORDS = 20
# A workload's routine asks for its JWT-SVID again after a failure, and after this time, which is less than its life.
LOGIN_SECONDS = 120
ALGORITHMS = {"mask": "aes-256-siv", "unmask": "aes-256-siv", "sign": "ed25519"}
ROLES = {"mask": "unmasker", "unmask": "unmasker"}

_values = itertools.count()


class Refused(Exception):
    """A call has failed. The message has the status and the body of the reply."""

    def is_by_budget(self):
        return "budget of" in str(self)

    def is_by_policy(self):
        return "forbidden by the policy" in str(self)


class Stage(contextlib.ExitStack):
    """A node that serves all three APIs, with an agent and a CA. Leaving the context ends the actors' routines."""

    def __init__(self, cluster):
        super().__init__()
        self.cluster = cluster
        cluster.vault_api = cluster.aws_api = True
        cluster.init()
        (self.node,) = cluster.nodes
        self.ca_file = cluster.write("ca.pem", cluster.cli("ca", "root"))
        self.tls = ssl.create_default_context(cafile=self.ca_file)
        self.audience = cluster.json("auth", "whoami")["audience"]
        self.admin = Native(self, tls=self.operator_tls("root"))
        self.socket = f"unix://{cluster.add_agent(HOST)}"
        cluster.cli("auth", "group", "create", ADMINS)
        cluster.cli("role", "grant", ADMINS, "admin", "--cluster-wide")
        cluster.cli("namespace", "update", "default", "--dns-suffix", DNS_SUFFIX)
        cluster.cli("ca", "issuer", "create", "corp", "--subject", "CN=corp", "--self-signed")
        cluster.cli("cluster", "mount", "create", "transit")
        cluster.cli("cluster", "mount", "create", "pki", "--issuer", "corp")

    def operator_tls(self, name):
        """Returns a TLS context that authenticates with an operator's enrolled key."""
        key, certificate = self.cluster.directory / name / "operator.key", self.cluster.directory / f"{name}.pem"
        run("openssl", "req", "-x509", "-key", key, "-subj", "/CN=client", "-out", certificate)
        tls = ssl.create_default_context(cafile=self.ca_file)
        tls.load_cert_chain(certificate, key)
        return tls

    def findings(self):
        return self.admin.call("findings?pageSize=1000").get("findings", [])

    def records(self, key, count):
        """Yields new ciphertexts, which the admin encrypts. Every API can decrypt them."""
        for batch in chunks([{"plaintext": PLAINTEXT}] * count, 200):
            results = self.admin.call(f"{KEYS}/{key}:batchEncrypt", {"items": batch})["results"]
            yield from (each["response"]["ciphertext"] for each in results)


class Actor:
    """An identity that may use its own key, or the existing `key`.

    `kind` is `service` for a login role with a secret ID, `workload` for JWT-SVIDs, or the role of an operator. `habit`
    is the operation of its routine. With the habit `issue`, `key` is also the name of its certificate profile.
    """

    def __init__(self, stage, name, kind="service", habit="decrypt", key=None):
        self.stage, self.name, self.key, self._kind, self._habit = stage, name, key or name, kind, habit
        cli = stage.cluster.cli
        if not key:
            cli("key", "create", self.key, "--algorithm", ALGORITHMS.get(habit, "aes-256-gcm"))
        if kind == "service":
            self.principal = stage.cluster.json("auth", "login-role", "create", name, "--role-id", name)["spiffe_id"]
            self._secret_id = cli("auth", "login-role", "create-secret-id", name).strip()
        elif kind == "workload":
            self.principal = spiffe_id(name)
            cli("entry", "create", name, "--parent", f"agents/{HOST}", "--selector", f"unix:uid:{os.getuid()}")
        else:
            self.principal = f"operators/{name}"
            stage.cluster.add_operator(name, "auditor" if kind == "admin" else kind)
        cli("role", "grant", self.principal, ROLES.get(habit, "key-user"), "--key", self.key)
        if kind == "admin":
            cli("auth", "group", "update", ADMINS, "--add", self.principal)
        if habit == "issue":
            settings = ["--issuer", "corp", "--dns-suffix", DNS_SUFFIX, "--key-type", "ecdsa"]
            cli("ca", "profile", "create", self.key, *settings)
            cli("role", "grant", self.principal, "certificate-requester")
        # The ciphertexts or values that its routine repeats.
        self.items = self._routine_items()
        # The errors of its routine.
        self.failures = []
        self._stopped = threading.Event()

    def log_in(self, api="native", source=HOME):
        """Returns a client with a new credential, which calls from the address `source`."""
        if self._kind == "service":
            login = Vault(self.stage, source=source).call("auth/approle/login", self.login_request())
            token = login["auth"]["client_token"]
        elif self._kind == "workload":
            request = ["--socket", self.stage.socket, "--id", self.principal, "--audience", self.stage.audience]
            token = wait_for("a JWT-SVID", lambda: run(tools.chancery(), "agent", "svid", "token", *request))
        else:
            # On a busy machine, a routine outlasts the default lifetime.
            token = self.cli("auth", "token", "create", "--ttl", "1h")
        return APIS[api](self.stage, self, token.strip(), source)

    def use_own_key(self):
        """Returns a client that authenticates with the operator's key."""
        return Native(self.stage, self, tls=self.stage.operator_tls(self.name))

    def login_request(self):
        return {"role_id": self.name, "secret_id": self._secret_id}

    def cli(self, *arguments, **options):
        return self.stage.cluster.cli(*arguments, credentials=self.name, **options)

    def act(self, client, number=0):
        """Makes one call of its routine."""
        getattr(client, self._habit)(self.key, [self.items[number % len(self.items)]])

    def start_routine(self, api, per_minute):
        """Calls at a steady rate, with credentials of its own, until `stop_routine`."""

        def repeat(client):
            started = logged_in = time.monotonic()
            for number in itertools.count():
                if self._stopped.wait(started + number * 60 / per_minute - time.monotonic()):
                    return
                try:
                    if self._kind == "workload" and time.monotonic() - logged_in > LOGIN_SECONDS:
                        client, logged_in = self.log_in(api), time.monotonic()
                    self.act(client, number)
                except (Refused, AssertionError, OSError) as error:
                    self.failures.append(error)
                    logged_in = -math.inf

        self._thread = threading.Thread(target=repeat, args=[self.log_in(api)])
        self._thread.start()
        self.stage.callback(self.stop_routine)

    def stop_routine(self):
        self._stopped.set()
        self._thread.join()

    def _routine_items(self):
        if self._habit == "decrypt":
            return list(self.stage.records(self.key, ROUTINE_RECORDS))
        if self._habit == "issue":
            return [f"{self.name}.{DNS_SUFFIX}"]
        values = list(new_values(ROUTINE_RECORDS))
        return self.stage.admin.mask(self.key, values) if self._habit == "unmask" else values


class Client:
    """Calls one API with one credential, and reuses its connections. A call that fails raises `Refused`."""

    # The most items in one call.
    batch_max = 200

    def __init__(self, stage, actor=None, token=None, source=HOME, tls=None):
        self.stage, self.actor, self.source = stage, actor, source
        # The items that it has obtained, and the keys that it has disabled, deleted or exported.
        self.served = 0
        self._token, self._tls, self._idle = token, tls or stage.tls, {}

    def _send(self, address, method, path, body, headers):
        """Repeats a call only if it conflicts with another change or times out, as the SDKs do."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            status, text = self._exchange(address, method, path, body, headers)
            if status not in (409, 503) or time.monotonic() > deadline:
                break
            time.sleep(0.5)
        if status >= 300 or b'"error":' in text:
            raise Refused(f"{method} {path}: {status} {text[:500].decode()}")
        return json.loads(text or "{}")

    def _exchange(self, address, *request):
        idle = self._idle.setdefault(self.source, queue.SimpleQueue())

        def use(connection):
            connection.request(*request)
            response = connection.getresponse()
            reply = response.status, response.read()
            idle.put(connection)
            return reply

        # The node may have closed an idle connection.
        with contextlib.suppress(queue.Empty, OSError, http.client.HTTPException):
            return use(idle.get_nowait())
        options = {"context": self._tls, "timeout": TIMEOUT, "source_address": (self.source, 0)}
        return use(self.stage.enter_context(contextlib.closing(http.client.HTTPSConnection(address, **options))))


class Native(Client):
    def call(self, path, body=None, items=0):
        """Sends a GET, or a POST if there is a body. `items` is what a success adds to `served`."""
        headers = {"Authorization": f"Bearer {self._token}"} if self._token else {}
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
        headers |= {"Content-Type": "application/json"} if text else {}
        reply = self._send(self.stage.node.address, method, f"/v1/{path}", text, headers)
        self.served += items
        return reply

    def create(self, name, **settings):
        self.call(KEYS, {"keyId": name, **settings})
        return name

    def disable(self, key):
        self.call(f"{KEYS}/{key}:disable", {}, 1)

    def delete(self, key):
        self.call(f"{KEYS}/{key}:disable", {})
        self.call(f"{KEYS}/{key}:destroy", {"force": True}, 1)

    def encrypt(self, key):
        self.call(f"{KEYS}/{key}:encrypt", {"plaintext": PLAINTEXT})

    def decrypt(self, key, records):
        items = [{"ciphertext": each} for each in records]
        if len(items) == 1:
            self.call(f"{NAMESPACE}:decrypt", items[0], 1)
        else:
            self.call(f"{KEYS}/{key}:batchDecrypt", {"items": items}, len(items))

    def sign(self, key, messages):
        self.call(f"{KEYS}/{key}:batchSign", {"items": [{"message": each} for each in messages]}, len(messages))

    def mask(self, key, values):
        reply = self.call(f"{KEYS}/{key}:mask", {"version": 1, "values": values}, len(values))
        return [each["value"] for each in reply["results"]]

    def unmask(self, key, values):
        self.call(f"{KEYS}/{key}:unmask", {"version": 1, "values": values}, len(values))

    def issue(self, profile, names):
        request = {"dnsNames": names, "generatedKeyType": "CERTIFICATE_KEY_TYPE_ECDSA"}
        self.call(f"{NAMESPACE}/certificateProfiles/{profile}:issue", request, len(names))


class Vault(Client):
    def call(self, path, body=None, items=0, method="POST"):
        headers = {"X-Vault-Token": self._token} if self._token else {}
        reply = self._send(self.stage.node.vault, method, f"/v1/{path}", json.dumps(body or {}), headers)
        self.served += items
        return reply

    def create(self, name):
        self.call(f"transit/keys/{name}")
        return name

    def delete(self, key):
        self.call(f"transit/keys/{key}/config", {"deletion_allowed": True})
        self.call(f"transit/keys/{key}", items=1, method="DELETE")

    def encrypt(self, key):
        self.call(f"transit/encrypt/{key}", {"plaintext": PLAINTEXT})

    def decrypt(self, key, records):
        self._batch(f"transit/decrypt/{key}", [{"ciphertext": f"vault:v1:{each}"} for each in records])

    def sign(self, key, messages):
        self._batch(f"transit/sign/{key}", [{"input": each} for each in messages])

    def issue(self, profile, names):
        (name,) = names
        self.call(f"pki/issue/{profile}", {"common_name": name}, 1)

    def _batch(self, path, items):
        self.call(path, items[0] if len(items) == 1 else {"batch_input": items}, len(items))


class Aws(Client):
    """Signs its own requests, because botocore cannot choose its source address."""

    batch_max = 1

    def __init__(self, stage, actor, token, source):
        super().__init__(stage, actor, source=source)
        self._keys = Native(stage, actor, token, source).call("awsCredentials", {})

    def call(self, operation, items=0, **members):
        address, body, now = self.stage.node.aws, json.dumps(members), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = {"content-type": "application/x-amz-json-1.1", "host": address, "x-amz-date": now}
        headers |= {"x-amz-security-token": self._keys["sessionToken"], "x-amz-target": f"TrentService.{operation}"}
        headers["authorization"] = self._authorization(headers, body, now)
        reply = self._send(address, "POST", "/", body, headers)
        self.served += items
        return reply

    def create(self, name):
        return self.call("CreateKey", Description=name)["KeyMetadata"]["KeyId"]

    def disable(self, key):
        self.call("DisableKey", 1, KeyId=key)

    def delete(self, key):
        self.call("ScheduleKeyDeletion", 1, KeyId=key, PendingWindowInDays=7)

    def encrypt(self, key):
        self.call("Encrypt", KeyId=key, Plaintext=PLAINTEXT)

    def decrypt(self, key, records):
        (record,) = records
        self.call("Decrypt", 1, KeyId=key, CiphertextBlob=record)

    def sign(self, key, messages):
        (message,) = messages
        self.call("Sign", 1, KeyId=key, Message=message, SigningAlgorithm="ED25519_SHA_512")

    def _authorization(self, headers, body, now):
        """Returns the header of AWS Signature Version 4. `headers` must be sorted, and their names in lowercase."""
        digest = lambda text: hashlib.sha256(text.encode()).hexdigest()
        names, scope = ";".join(headers), f"{now[:8]}/us-east-1/kms/aws4_request"
        lines = ["POST", "/", "", *(f"{name}:{value}" for name, value in headers.items()), "", names, digest(body)]
        key = f"AWS4{self._keys['secretAccessKey']}".encode()
        for part in [*scope.split("/"), "\n".join(["AWS4-HMAC-SHA256", now, scope, digest("\n".join(lines))])]:
            key = hmac.digest(key, part.encode(), "sha256")
        credential = f"{self._keys['accessKeyId']}/{scope}"
        return f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={key.hex()}"


APIS = {"native": Native, "vault": Vault, "aws": Aws}


def new_values(count):
    """Yields values that look like card numbers, and are also valid base64."""
    return (f"{next(_values):016}" for _ in range(count))


def chunks(items, size):
    items = iter(items)
    return iter(lambda: list(itertools.islice(items, size)), [])
