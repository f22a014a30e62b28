"""An identity in the shop with its own key and its own routine, which then attacks or runs a large job."""

import contextlib
import http.client
import itertools
import queue
import time

from .mesh import NAMESPACE
from .process import TIMEOUT
from .shop import KEYS, PLAINTEXT, call_api

HOST = "actors"
# A group with the admin role. Unlike break-glass admins, its members can be contained.
ADMINS = "groups/actors"
PREFIX = "actor-"
BATCH_MAX = 200
ROUTINE_RECORDS = 20
ALGORITHMS = {"decrypt": "aes-256-gcm", "mask": "aes-256-siv", "unmask": "aes-256-siv", "sign": "ed25519"}

_rows = itertools.count(ROUTINE_RECORDS)


class Refused(Exception):
    """A response has stopped an attacker."""


class Actor:
    """A workload, or an operator if it has a `role`. It may use its own key, or the existing `key`.

    `habit` is the operation of its routine. If it `retries`, it repeats throttled calls, as the SDKs do.
    """

    def __init__(self, shop, name, role=None, habit="decrypt", retries=False, key=None):
        self.shop, self.name, self._habit, self._retries = shop, f"{PREFIX}{name}", habit, retries
        self.key = key or self.name
        if not key:
            shop.cli("key", "create", self.key, "--algorithm", ALGORITHMS[habit])
        key_role = "unmasker" if habit.endswith("mask") else "key-user"
        if role:
            shop.cluster.add_operator(self.name, "auditor" if role == "admin" else role, NAMESPACE)
            self.client = shop.key_client(f"operators/{self.name}", shop.cluster.directory / self.name)
        else:
            self.client = shop.workload(self.name, HOST)
        self.principal = self.client.principal
        self._session, self._admin = Session(self.client, shop), Session(shop.admin, shop)
        shop.cli("role", "grant", self.principal, key_role, "--key", self.key)
        if role == "admin":
            shop.cluster.cli("auth", "group", "update", ADMINS, "--add", self.principal)
        # The items that the cluster has served to it, apart from its routine.
        self.served = 0
        # The findings about it, which the test keeps current.
        self.findings = []
        self._routine = itertools.cycle(self._routine_calls())

    def routine(self):
        """Makes one of the calls that it repeats all day."""
        self._session.call(*next(self._routine))

    def cli(self, *arguments, namespace=NAMESPACE, **options):
        scope = ["--namespace", namespace] if namespace else []
        return self.shop.cluster.cli(*arguments, *scope, credentials=self.name, **options)

    def call(self, path, body, items=1):
        """Returns the response to a call that policy permits."""
        reply = send(self._session, path, body, [429] if self._retries else [])
        if reply.status in (401, 429) and not self._retries:
            raise Refused
        assert reply.status == 200 and not any("error" in each for each in reply.body.get("results", [])), reply
        self.served += items
        return reply.body

    def batches(self, operation, items, size=BATCH_MAX, key=None, field="items", **fields):
        for batch in chunks(items, size):
            self.call(f"{KEYS}/{key or self.key}:{operation}", {field: batch, **fields}, len(batch))

    def decrypt(self, records):
        """Decrypts each record with its own call."""
        for record in records:
            self.call(f"namespaces/{NAMESPACE}:decrypt", record)

    def records(self, count, contexts=None, key=None):
        """Yields new records that the admin encrypts. Each has its own context, or one of `contexts` shared ones."""
        items = ({"context": {"row": str(n % contexts if contexts else next(_rows))}} for n in range(count))
        for batch in chunks(items, BATCH_MAX):
            request = {"items": [item | {"plaintext": PLAINTEXT} for item in batch]}
            results = send(self._admin, f"{KEYS}/{key or self.key}:batchEncrypt", request).body["results"]
            yield from (item | {"ciphertext": each["response"]["ciphertext"]} for item, each in zip(batch, results))

    def masked(self, count):
        """Yields new values that the admin masks."""
        for batch in chunks(new_values(count), 1000):
            results = send(self._admin, f"{KEYS}/{self.key}:mask", {"version": 1, "values": batch}).body["results"]
            yield from (result["value"] for result in results)

    def new_keys(self, count, creator=None, **settings):
        """Has the admin, or `creator`, create keys. Returns their names."""
        names = [f"{self.name}-{n}" for n in range(count)]
        for name in names:
            reply = send(creator or self._admin, KEYS, {"keyId": name, **settings})
            assert reply.status == 200, reply
        return names

    def _routine_calls(self):
        path = f"{KEYS}/{self.key}:{self._habit}"
        if self._habit == "decrypt":
            records = self.records(ROUTINE_RECORDS, contexts=ROUTINE_RECORDS)
            return [(f"namespaces/{NAMESPACE}:decrypt", record) for record in records]
        if self._habit == "sign":
            return [(path, {"message": PLAINTEXT})]
        values = self.masked(ROUTINE_RECORDS) if self._habit == "unmask" else new_values(ROUTINE_RECORDS)
        return [(path, {"version": 1, "values": [value]}) for value in values]


class Session:
    """A client that reuses its connections, because handshakes would cost more than the calls. They are closed with
    the exit stack `cleanup`."""

    def __init__(self, client, cleanup):
        self._client, self._idle = client, queue.SimpleQueue()
        self._cleanup = cleanup

    def call(self, path, body):
        with contextlib.suppress(queue.Empty):
            connection = self._idle.get_nowait()
            # The node may have closed it.
            with contextlib.suppress(OSError, http.client.HTTPException):
                return self._call(connection, path, body)
        return self._call(self._cleanup.enter_context(contextlib.closing(self._client.connect_to_api())), path, body)

    def _call(self, connection, path, body):
        reply = call_api(connection, path, body)
        self._idle.put(connection)
        return reply


def send(client, path, body, retried=()):
    """Repeats a call that conflicts with another actor's change, times out, or gets one of the statuses `retried`."""
    deadline = time.monotonic() + TIMEOUT
    while (reply := client.call(path, body)).status in (409, 503, *retried) and time.monotonic() < deadline:
        time.sleep(0.5)
    return reply


def new_values(count):
    return (f"{next(_rows):016}" for _ in range(count))


def chunks(items, size):
    items = iter(items)
    return iter(lambda: list(itertools.islice(items, size)), [])
