"""Checks of the Python SDK that suites/sdk_python.py runs against a cluster.

usage: python_checks.py FUNCTION
"""

import asyncio
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase

import chancery
from chancery import messages

KEYS = "namespaces/default/keys"
expect = TestCase()


def other_calls():
    with chancery.Client() as client:
        signed = client.crypto.sign(messages.SignRequest(name=f"{KEYS}/releases", message=b"v1"))
        expect.assertEqual(signed.algorithm, messages.ALGORITHM_ED25519)
        request = messages.VerifyRequest(name=signed.key, version=1, message=b"v1", signature=signed.signature)
        client.crypto.verify(request)
        # This would be CHECKSUM_MISMATCH if the first call had added checksums to our request.
        request.message = b"v2"
        with expect.assertRaises(chancery.Error) as caught:
            client.crypto.verify(request)
        expect.assertEqual(caught.exception.reason, "INVALID_SIGNATURE")
        batch = messages.BatchEncryptRequest(name=f"{KEYS}/orders", items=[{"plaintext": b"a"}, {"plaintext": b"b"}])
        results = client.crypto.batch_encrypt(batch).results
        expect.assertEqual([client.decrypt(result.response.ciphertext) for result in results], [b"a", b"b"])
        expect.assertEqual(client.decrypt(client.encrypt("alias/current", b"c")), b"c")
        expect.assertRaisesRegex(chancery.Error, "NOT_FOUND", client.encrypt, "missing", b"")
    with chancery.Client(spiffe_id="spiffe://example.org/other", timeout=5) as client:
        expect.assertRaisesRegex(chancery.Error, "does not issue", client.encrypt, "orders", b"")


def threads():
    def round_trip(value):
        return client.decrypt(client.encrypt("orders", value))

    values = [os.urandom(16) for _ in range(100)]
    for cache in (None, chancery.CacheLimits(max_messages=7)):
        with chancery.Client(cache=cache) as client, ThreadPoolExecutor(8) as pool:
            expect.assertEqual(list(pool.map(round_trip, values)), values)
    # A client that is dropped without `close` leaves no thread either.
    chancery.Client().encrypt("orders", b"")
    expect.assertEqual(threading.enumerate(), [threading.main_thread()])


def tasks():
    async def round_trip(client, value):
        ciphertext = await client.encrypt("orders", value, context={"a": "b"}, aad=b"c")
        ciphertext = await client.rewrap(ciphertext, key="alias/current", context={"a": "b"}, aad=b"c")
        return await client.decrypt(ciphertext, context={"a": "b"}, aad=b"c")

    async def check(cache):
        async with chancery.AsyncClient(cache=cache) as client:
            values = [os.urandom(16) for _ in range(50)] + [os.urandom(200_000)]
            expect.assertEqual(await asyncio.gather(*(round_trip(client, value) for value in values)), values)
            signed = await client.crypto.sign(messages.SignRequest(name=f"{KEYS}/releases", message=b"v1"))
            expect.assertEqual(signed.algorithm, messages.ALGORITHM_ED25519)
            with expect.assertRaisesRegex(chancery.Error, "NOT_FOUND"):
                await client.encrypt("missing", b"")

    for cache in (None, chancery.CacheLimits(max_messages=7)):
        asyncio.run(check(cache))


def fork():
    def in_child(check):
        if (pid := os.fork()) == 0:
            check()
            os._exit(0)
        expect.assertEqual(os.waitpid(pid, 0)[1], 0)

    client = chancery.Client()
    in_child(lambda: client.encrypt("orders", b""))
    client.encrypt("orders", b"")
    in_child(lambda: expect.assertRaisesRegex(chancery.Error, "forked", client.encrypt, "orders", b""))
    client.encrypt("orders", b"")


def untrusted_node():
    client = chancery.Client(timeout=5)
    expect.assertRaisesRegex(chancery.Error, "(?i)verif|not in peer certificate", client.encrypt, "orders", b"")


if __name__ == "__main__":
    globals()[sys.argv[1]]()
