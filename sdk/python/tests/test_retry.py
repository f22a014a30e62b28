"""Tests the retry policy on a simulated clock, and checksums."""

import re
import unittest
from pathlib import Path

from chancery import Error, _retry, messages
from chancery._checksums import add_checksums, verify_checksums
from chancery._retry import AttemptFailed, Failover

HANG = object()


def refusal(reason, **details):
    return AttemptFailed(Error("no", reason), **details)


class Retries(unittest.TestCase):
    def setUp(self):
        self.now, self.attempts = 0, ""
        self.failover = Failover("abc", 30, lambda: self.now, self.sleep)

    def sleep(self, seconds):
        self.now += seconds

    def call(self, *outcomes):
        """Each attempt gets the next outcome, and the last one repeats. None is success."""
        outcomes = list(outcomes)

        def attempt(address, timeout):
            self.attempts += address
            outcome = outcomes.pop(0) if len(outcomes) > 1 else outcomes[0]
            if outcome is HANG:
                self.sleep(timeout)
                raise refusal(None)
            if outcome:
                raise outcome

        self.failover.run(attempt, self.now)

    def test_hung_node_delays_only_one_call(self):
        self.call(HANG, None)
        self.call(None)
        self.assertEqual((self.attempts, self.now), ("abb", 2))

    def test_call_ends_at_its_timeout(self):
        self.assertRaisesRegex(Error, "no node responded: a: no; b: no; c: no", self.call, HANG)
        self.assertAlmostEqual(self.now, 30)

    def test_timeout_of_the_call_does_not_hide_an_earlier_cause(self):
        self.failover = Failover("a", 30, lambda: self.now, self.sleep)
        untrusted = AttemptFailed(Error("untrusted certificate"))
        self.assertRaisesRegex(Error, "a: untrusted certificate", self.call, refusal(None), untrusted, HANG)

    def test_last_refusal_outranks_connection_errors(self):
        self.assertRaisesRegex(Error, "NO_QUORUM", self.call, refusal("NO_QUORUM"), refusal(None))
        self.assertGreater(self.now, 28)

    def test_permanent_errors_are_not_retried(self):
        for reason in ("KEY_DISABLED", "CREDENTIAL_REJECTED", "A_FUTURE_REASON"):
            self.assertRaisesRegex(Error, reason, self.call, refusal(reason))
        self.assertEqual(self.attempts, "aaa")

    def test_rate_limited_call_waits_for_the_same_node(self):
        self.call(refusal("DRAINING"), refusal("RATE_LIMITED", retry_after=3), None)
        self.assertEqual((self.attempts, self.now), ("abb", 3))
        self.assertRaisesRegex(Error, "RATE_LIMITED", self.call, refusal("RATE_LIMITED", retry_after=31))
        self.assertEqual(self.now, 3)

    def test_rejected_svid_is_retried_for_ten_seconds(self):
        rejected = refusal("CREDENTIAL_REJECTED", renewable=True)
        self.assertRaisesRegex(Error, "CREDENTIAL_REJECTED", self.call, rejected)
        self.assertTrue(10 <= self.now <= 11, self.now)
        self.call(rejected, rejected, None)

    def test_sealed_or_stopped_cluster_fails_early(self):
        self.assertRaisesRegex(Error, "SEALED", self.call, refusal("SEALED"))
        self.assertEqual(self.attempts, "abc")
        self.assertRaisesRegex(Error, "no node responded", self.call, refusal(None, unreachable=True))
        self.assertTrue(1 <= self.now <= 2, self.now)

    def test_transient_reasons_match_the_rust_sdk(self):
        source = (Path(__file__).resolve().parents[3] / "sdk/rust/src/retry_policy.rs").read_text()
        arm = re.search(r"Reason::NodeNotReady.*?=>", source, re.DOTALL)[0]
        names = {re.sub(r"(?<!^)(?=[A-Z])", "_", name).upper() for name in re.findall(r"Reason::(\w+)", arm)}
        self.assertEqual(_retry._TRANSIENT, names)


class Checksums(unittest.TestCase):
    # The checksum of 32 zero bytes, from RFC 3720 §B.4.
    ZEROS = 0x8A9136AA

    def test_checksums_are_added_but_not_replaced(self):
        items = [{"plaintext": bytes(32)}, {"plaintext": bytes(32), "plaintext_crc32c": 7}]
        request = messages.BatchEncryptRequest(name="k", items=items)
        add_checksums(request)
        self.assertEqual([item.plaintext_crc32c for item in request.items], [self.ZEROS, 7])

    def test_corrupted_response_is_detected(self):
        verify_checksums(messages.DecryptResponse(plaintext=bytes(32), plaintext_crc32c=self.ZEROS))
        for response in (
            messages.DecryptResponse(plaintext_crc32c=self.ZEROS),
            messages.BatchDecryptResponse(results=[{"response": {"plaintext": b"x", "plaintext_crc32c": 0}}]),
        ):
            self.assertRaisesRegex(Error, "CHECKSUM_MISMATCH", verify_checksums, response)
