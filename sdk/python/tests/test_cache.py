"""Tests the data key cache."""

import io
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

from fake_node import FakeNode

import chancery
from chancery import CacheLimits
from chancery._cache import DataKeyCache


def data_keys(ciphertexts):
    return len({ciphertext[94:232] for ciphertext in ciphertexts})


class Cache(unittest.TestCase):
    def test_values_share_a_data_key_but_not_a_salt(self):
        node = FakeNode()
        client = node.client(cache=CacheLimits())
        ciphertexts = {client.encrypt("k", b"same") for _ in range(5)}
        self.assertEqual([client.decrypt(ciphertext) for ciphertext in ciphertexts], [b"same"] * 5)
        self.assertEqual(node.calls, ["GenerateDataKey", "Decrypt"])
        client.clear_cache()
        client.decrypt(client.encrypt("k", b""))
        self.assertEqual(node.calls, ["GenerateDataKey", "Decrypt"] * 2)

    def test_data_keys_are_not_shared_between_keys_or_bindings(self):
        node = FakeNode()
        client = node.client(cache=CacheLimits())
        first = client.encrypt("k", b"")
        others = [
            client.encrypt("l", b""),
            client.encrypt("k", b"", aad=b"a"),
            client.encrypt("k", b"", context={"a": ""}),
        ]
        self.assertEqual(data_keys([first, *others]), 4)
        client.decrypt(first)
        self.assertRaises(chancery.Error, client.decrypt, first, aad=b"a")
        self.assertEqual(node.calls.count("Decrypt"), 2)

    def test_usage_limits_replace_the_data_key(self):
        for limits, expected in [(CacheLimits(max_messages=2), 3), (CacheLimits(max_bytes=30), 2)]:
            client = FakeNode().client(cache=limits)
            self.assertEqual(data_keys(client.encrypt("k", bytes(10)) for _ in range(6)), expected)
            client.clear_cache()
            self.assertEqual(
                data_keys(client.encrypt_stream("k", io.BytesIO(bytes(10))).read() for _ in range(6)), expected
            )

    def test_keys_expire_and_are_evicted(self):
        clock, load = Mock(return_value=0), Mock()
        cache = DataKeyCache(CacheLimits(max_age=10, capacity=2), clock)
        for now, name, loads in [
            (0, "a", 1),
            (1, "b", 2),
            (9, "a", 2),
            (9, "c", 3),
            (9, "a", 3),
            (9, "b", 4),
            (10, "a", 5),
        ]:
            clock.return_value = now
            cache.get(name, load)
            self.assertEqual(load.call_count, loads, (now, name))

    def test_failure_is_not_cached(self):
        cache, load = DataKeyCache(CacheLimits()), Mock(side_effect=[chancery.Error("down"), "key"])
        self.assertRaises(chancery.Error, cache.get, "a", load)
        self.assertEqual(cache.get("a", load).key.result(), "key")

    def test_concurrent_callers_share_one_request(self):
        arrived = threading.Semaphore(0)
        cache = DataKeyCache(CacheLimits(), lambda: arrived.release() or 0)
        load = Mock(side_effect=lambda: all(arrived.acquire(timeout=30) for _ in range(4)))
        with ThreadPoolExecutor(4) as pool:
            self.assertEqual(list(pool.map(lambda _: cache.get("a", load).key.result(), range(4))), [True] * 4)
        load.assert_called_once()

    def test_limits_are_validated(self):
        for limits in ({"max_age": 0}, {"max_age": float("nan")}, {"max_age": 86_401}, {"capacity": 1_001}):
            self.assertRaises(chancery.Error, CacheLimits, **limits)
