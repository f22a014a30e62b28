"""Applications and admins that keep calling a `SiteCluster`, and remember what it acknowledged."""

import collections
import contextlib
import functools
import http.client
import itertools
import json
import random
import socket
import ssl
import threading
import time
import uuid
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor

from . import aws_tools
from .aws import Endpoint
from .cluster import spiffe_id
from .process import wait_for
from .vault import b64

NAMESPACE = "/v1/namespaces/default"
# In seconds, as are the other times. A call that is sent to a lost node delays its client for this long.
CALL_TIMEOUT = 4
HEALTH_CHECK_TIMEOUT = 1
# Between a client's turns. Changes cost the nodes far more than encryptions do.
PAUSE, CHANGE_PAUSE = 0.15, 0.5
# How long a check repeats a call that fails, since the node may be catching up.
CHECK_TIMEOUT = 30
APIS = ("native", "vault", "aws")
# The kinds of acknowledged calls.
NEW_MATERIAL = (*(f"{api} {call}" for api in APIS for call in ("create", "rotate")), "subject encrypt")
ENCRYPTIONS = tuple(f"{api} encrypt" for api in APIS)
REVOCATIONS = ("key disable", "role revoke")

Ciphertext = collections.namedtuple("Ciphertext", "api key plaintext value")


class CallFailed(Exception):
    """The cluster refused a call, or did not respond."""

    def __init__(self, reason, message, is_retryable):
        super().__init__(f"{reason}: {message}")
        self.reason, self.is_retryable = reason, is_retryable


class Traffic:
    """A context manager that runs the clients. They never fail because a call does."""

    def __init__(self, cluster):
        self._client = client = Client(cluster)
        self._apis = {"native": Native(client), "vault": Vault(client), "aws": Aws(client), "subject": Subjects(client)}
        self.ciphertexts, self.disabled_keys, self.revoked_principals = [], [], []
        # By kind of call, the monotonic start and end of each one that was acknowledged.
        self.acknowledged = {kind: [] for kind in NEW_MATERIAL + ENCRYPTIONS + REVOCATIONS}
        # By kind of call, the latest failure.
        self.failures = {}
        self._numbers, self._stop, self._is_paused = itertools.count(), threading.Event(), False
        # By API, the key that was created last, and the one whose creation was requested last.
        self._created, self._requested = {}, {}

    def __enter__(self):
        self._grant("never-revoked")
        loops = [functools.partial(loop, api) for api in APIS for loop in (self._add_material, self._encrypt)]
        loops += [self._add_subjects, self._disable_keys, self._revoke_roles, self._check_health]
        self._pool = ThreadPoolExecutor(len(loops))
        self._loops = [self._pool.submit(loop) for loop in loops]
        return self

    def __exit__(self, *_):
        self.stop()
        self._client.close()

    def stop(self):
        self._stop.set()
        self._pool.shutdown()
        self._raise_client_errors()

    @contextlib.contextmanager
    def paused(self):
        """Starts no calls, which leaves the CPU to the nodes."""
        self._is_paused = True
        yield
        self._is_paused = False

    def wait_for(self, kinds, since):
        """Waits until a call of each kind has succeeded that began after `since`. Returns the seconds since then."""

        def first_ends():
            self._raise_client_errors()
            ends = {kind: [end for start, end in self.acknowledged[kind] if start > since] for kind in kinds}
            missing = {kind: str(self.failures.get(kind)) for kind in kinds if not ends[kind]}
            if missing:
                raise TimeoutError(f"no success, and these latest failures: {missing}")
            return [min(each) for each in ends.values()]

        return max(wait_for("the clients' calls to succeed", first_ends)) - since

    def lost(self, ciphertexts):
        """Describes each of `ciphertexts` that does not decrypt."""
        deadline = time.monotonic() + CHECK_TIMEOUT

        def check(ciphertext):
            try:
                plaintext = _repeat(lambda: self._apis[ciphertext.api].decrypt(ciphertext), lambda _: True, deadline)
                return None if plaintext == ciphertext.plaintext else f"{ciphertext} decrypts to {plaintext}"
            except CallFailed as failure:
                return f"{ciphertext}: {failure}"

        return _problems(check, ciphertexts)

    def undone(self, keys):
        """Describes each of the disabled `keys` that is not disabled, and each revoked role that is granted."""
        deadline = time.monotonic() + CHECK_TIMEOUT

        def check(key):
            try:
                _repeat(lambda: self._apis["native"].encrypt(key, "a"), lambda error: error.is_retryable, deadline)
                return f"the disabled key {key} encrypts"
            except CallFailed as failure:
                return None if failure.reason == "KEY_DISABLED" else f"the disabled key {key}: {failure}"

        revoked = set(self.revoked_principals)
        granted = {row["principal"] for row in self._list("bindings", "parent=namespaces/default&")}
        problems = _problems(check, keys) + [f"{principal} has its role again" for principal in revoked & granted]
        # Otherwise a list that is always empty would pass.
        return problems + ([] if spiffe_id("never-revoked") in granted else ["a role that was never revoked is gone"])

    def quarantined_namespaces(self):
        return [row for row in self._list("namespaces") if row.get("restoreQuarantine")]

    def _add_material(self, api):
        for number in self._turns():
            name = self._requested[api] = f"{api}-{number}"
            if key := self._attempt(f"{api} create", self._apis[api].create, name):
                self._created[api] = key
            # Even if no key can be created, one that is in use is rotated.
            if key := self._created.get(api):
                self._attempt(f"{api} rotate", self._apis[api].rotate, key)

    def _encrypt(self, api):
        """Does not wait for a creation or rotation to be acknowledged, as another process would not."""
        for number in self._turns(PAUSE):
            # AWS chooses the name of a key.
            keys = self._requested if api != "aws" and number % 3 == 0 else self._created
            if key := keys.get(api):
                self._record_ciphertext(api, key, number)

    def _add_subjects(self):
        for number in self._turns():
            self._record_ciphertext("subject", f"customer-{number}", number)

    def _record_ciphertext(self, api, key, number):
        plaintext = f"record {number}"
        if value := self._attempt(f"{api} encrypt", self._apis[api].encrypt, key, plaintext):
            self.ciphertexts.append(Ciphertext(api, key, plaintext, value))

    def _disable_keys(self):
        disable = lambda key, request_id: self._client.post(f"{NAMESPACE}/keys/{key}:disable", requestId=request_id)
        self._revoke("key disable", self._apis["native"].create, disable, self.disabled_keys)

    def _revoke_roles(self):
        def revoke(principal, request_id):
            self._client.post(f"/v1/bindings:revoke?requestId={request_id}", **_binding(principal))

        self._revoke("role revoke", self._grant, revoke, self.revoked_principals)

    def _revoke(self, kind, create, revoke, revoked):
        """Revokes what it created a few turns ago, so that a lost revocation does not take its target with it."""
        targets = collections.deque()
        for number in self._turns():
            if len(targets) < 3:
                with contextlib.suppress(CallFailed):
                    targets.append((create(f"leaked-{number}"), _uuid7()))
                    if len(targets) < 3:
                        continue
            # This also runs if nothing can be created. A retry has the same request ID.
            if targets and self._attempt(kind, lambda: revoke(*targets[0]) or True):
                revoked.append(targets.popleft()[0])
            elif targets and not self.failures[kind].is_retryable:
                targets.popleft()

    def _grant(self, name):
        self._client.post("/v1/bindings:grant", **_binding(spiffe_id(name)))
        return spiffe_id(name)

    def _attempt(self, kind, function, *arguments):
        """Returns the result of a call, or None if it fails."""
        start = time.monotonic()
        try:
            result = function(*arguments)
        except CallFailed as failure:
            self.failures[kind] = failure
            return None
        self.failures.pop(kind, None)
        self.acknowledged[kind].append((start, time.monotonic()))
        return result

    def _check_health(self):
        for _ in self._turns(PAUSE):
            self._client.check_health()

    def _turns(self, pause=CHANGE_PAUSE):
        while not self._stop.wait(pause):
            if not self._is_paused:
                yield next(self._numbers)

    def _list(self, collection, query=""):
        deadline, token = time.monotonic() + CHECK_TIMEOUT, ""
        while token is not None:
            get = functools.partial(self._client.send, "GET", f"/v1/{collection}?{query}pageToken={token}")
            page = _repeat(get, lambda error: error.is_retryable, deadline)
            yield from page[collection]
            token = page.get("nextPageToken") or None

    def _raise_client_errors(self):
        for loop in self._loops:
            if loop.done():
                loop.result()


class Client:
    """Sends each call to a random published node, as an admin, and keeps its connections. Threads can share it."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._ca_file = cluster.write("ca.pem", cluster.cli("ca", "root"))
        self._tls = ssl.create_default_context(cafile=self._ca_file)
        self._token = cluster.cli("auth", "token", "create", "--ttl", "2h").strip()
        self._idle = collections.defaultdict(collections.deque)
        self._unreachable = set()
        self._aws_keys, self._aws_clients, self._aws_lock = None, {}, threading.Lock()

    def post(self, path, /, **fields):
        return self.send("POST", path, fields)

    def send(self, method, path, body=None, vault=False):
        """Calls the JSON API or the Vault API, and returns the parsed response."""
        node = self._choose_node()
        address = node.vault if vault else node.address
        headers = {"X-Vault-Token": self._token} if vault else {"Authorization": f"Bearer {self._token}"}
        headers["Content-Type"] = "application/json"
        try:
            connection = self._idle[address].pop()
        except IndexError:
            connection = http.client.HTTPSConnection(address, context=self._tls, timeout=CALL_TIMEOUT)
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            reply = json.loads(response.read() or "{}")
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise CallFailed("no response", f"{node}: {error!r}", True) from error
        self._idle[address].append(connection)
        if response.status >= 300:
            reason = response.status if vault else reply["error"]["details"][0]["reason"]
            raise CallFailed(reason, reply, response.status >= 500)
        return reply

    def aws(self, operation, **members):
        """Calls the AWS KMS API with botocore."""
        errors, node = aws_tools.library("botocore.exceptions"), self._choose_node()
        with self._aws_lock:
            keys = self._aws_keys = self._aws_keys or self._new_aws_keys()
            if node not in self._aws_clients:
                endpoint = Endpoint(node.aws, self._ca_file).using_keys(keys)
                self._aws_clients[node] = endpoint.client(timeout=CALL_TIMEOUT)
            client = self._aws_clients[node]
        try:
            return getattr(client, operation)(**members)
        except (errors.ConnectionError, errors.HTTPClientError) as error:
            raise CallFailed("no response", f"{node}: {error!r}", True) from error
        except errors.ClientError as error:
            code, status = error.response["Error"]["Code"], error.response["ResponseMetadata"]["HTTPStatusCode"]
            # Credentials are valid only in the generation that issued them.
            if code == "UnrecognizedClientException":
                with self._aws_lock:
                    self._aws_keys, self._aws_clients = None, {}
            raise CallFailed(code, error, status >= 500) from error

    def check_health(self):
        """Stops calling the nodes that accept no connection, as a TCP load balancer does."""
        for node in self._cluster.published:
            try:
                socket.create_connection(node.health.split(":"), HEALTH_CHECK_TIMEOUT).close()
                self._unreachable.discard(node)
            except OSError:
                self._unreachable.add(node)

    def close(self):
        for connection in itertools.chain(*self._idle.values(), self._aws_clients.values()):
            connection.close()

    def _new_aws_keys(self):
        return {name[0].upper() + name[1:]: value for name, value in self.post("/v1/awsCredentials").items()}

    def _choose_node(self):
        nodes = self._cluster.published
        return random.choice([node for node in nodes if node not in self._unreachable] or nodes)


class Api:
    """One way to encrypt. `create` returns the key's name, and `encrypt` a ciphertext in the API's own form."""

    def __init__(self, client):
        self._client = client


class Native(Api):
    def create(self, name):
        self._client.post(f"{NAMESPACE}/keys", keyId=name)
        return name

    def rotate(self, key):
        self._client.post(f"{NAMESPACE}/keys/{key}:rotate")

    def encrypt(self, key, plaintext):
        return self._client.post(f"{NAMESPACE}/keys/{key}:encrypt", plaintext=b64(plaintext))["ciphertext"]

    def decrypt(self, ciphertext):
        return b64decode(self._client.post(f"{NAMESPACE}:decrypt", ciphertext=ciphertext.value)["plaintext"]).decode()


class Vault(Api):
    """Needs the mount `transit`."""

    def create(self, name):
        self._write(f"keys/{name}")
        return name

    def rotate(self, key):
        self._write(f"keys/{key}/rotate")

    def encrypt(self, key, plaintext):
        return self._write(f"encrypt/{key}", plaintext=b64(plaintext))["ciphertext"]

    def decrypt(self, ciphertext):
        return b64decode(self._write(f"decrypt/{ciphertext.key}", ciphertext=ciphertext.value)["plaintext"]).decode()

    def _write(self, path, /, **fields):
        return self._client.send("POST", f"/v1/transit/{path}", fields, vault=True).get("data")


class Aws(Api):
    def create(self, name):
        return self._client.aws("create_key", Description=name)["KeyMetadata"]["Arn"]

    def rotate(self, key):
        self._client.aws("rotate_key_on_demand", KeyId=key)

    def encrypt(self, key, plaintext):
        return self._client.aws("encrypt", KeyId=key, Plaintext=plaintext.encode())["CiphertextBlob"]

    def decrypt(self, ciphertext):
        return self._client.aws("decrypt", KeyId=ciphertext.key, CiphertextBlob=ciphertext.value)["Plaintext"].decode()


class Subjects(Api):
    """The first encryption for a data subject creates its key."""

    def encrypt(self, subject, plaintext):
        return self._call("encrypt", subjectId=subject, plaintext=b64(plaintext))["ciphertext"]

    def decrypt(self, ciphertext):
        result = self._call("decrypt", subjectId=ciphertext.key, ciphertext=ciphertext.value)
        return b64decode(result["plaintext"]).decode()

    def _call(self, method, **item):
        (result,) = self._client.post(f"{NAMESPACE}/subjects:{method}", items=[item])["results"]
        if error := result.get("error"):
            raise CallFailed(error["reason"], error["message"], False)
        return result


def _binding(principal):
    return {"principal": principal, "role": "key-user", "scope": "namespaces/default"}


def _uuid7():
    """A request ID (RFC 9562 §5.7)."""
    time_and_version = time.time_ns() // 1_000_000 << 80 | 7 << 76
    return str(uuid.UUID(int=time_and_version | uuid.uuid4().int & ((1 << 76) - 1)))


def _repeat(call, should_repeat, deadline):
    """Repeats a call while it fails in a way that `should_repeat` accepts, but not after a monotonic `deadline`."""
    while True:
        try:
            return call()
        except CallFailed as failure:
            if not should_repeat(failure) or time.monotonic() > deadline:
                raise
            time.sleep(PAUSE)


def _problems(check, items):
    with ThreadPoolExecutor(8) as pool:
        return list(filter(None, pool.map(check, items)))
