"""Tests how the client reads its arguments and the environment."""

import os
import pickle
import tempfile
import unittest
from pathlib import Path
from unittest.mock import patch

from chancery import Client, Error, _wire
from chancery._client import _parse_addresses
from chancery._workload import WorkloadIdentity, _to_pem


class Configuration(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.token, self.ca = Path(directory.name, "token"), Path(directory.name, "ca.pem")
        self.token.write_text("secret\n")
        self.ca.write_text("-----BEGIN CERTIFICATE-----")
        environment = patch.dict(os.environ, {"CHANCERY_ADDR": "node"}, clear=True)
        environment.start()
        self.addCleanup(environment.stop)

    def test_addresses_get_the_default_port(self):
        self.assertEqual(_parse_addresses("a, [::1]:1,,a:7443,[::2]"), ["a:7443", "[::1]:1", "[::2]:7443"])

    def test_invalid_settings_say_what_to_do(self):
        for arguments, message in [
            ({"addresses": ""}, "set CHANCERY_ADDR"),
            ({"addresses": "https://node"}, "use host:port"),
            ({"addresses": "node:0"}, "use host:port"),
            ({"namespace": "namespaces/a"}, "not a namespace name"),
            ({"agent_socket": "tcp://127.0.0.1:1"}, "not a Unix socket"),
            ({"token": "secret"}, "set CHANCERY_CACERT"),
            ({"token": "Bearer secret", "ca_file": self.ca}, "without `Bearer`"),
            ({"token": "", "ca_file": self.ca}, "empty"),
            ({"token": "secret", "ca_file": self.token}, "no PEM certificate"),
            ({"token_file": "/missing", "ca_file": self.ca}, "cannot read the token file"),
            ({"token": "secret", "spiffe_id": "spiffe://example.org/a"}, "only one of"),
            ({"ca_file": self.ca}, "only to tokens"),
            ({"cache": True}, "CacheLimits"),
            ({"timeout": 0}, "greater than 0"),
        ]:
            with self.subTest(arguments), self.assertRaisesRegex(Error, message) as caught:
                Client(**arguments)
            self.assertNotIn("secret", str(caught.exception))

    def test_arguments_override_the_environment(self):
        os.environ.update(CHANCERY_TOKEN_FILE=str(self.token), CHANCERY_CACERT=str(self.ca), CHANCERY_NAMESPACE="pay")
        self.assertEqual((Client().namespace, Client(namespace="ci").namespace), ("pay", "ci"))
        credential = Client()._transport._credentials.current(0)
        self.assertEqual(credential.headers, (("authorization", "Bearer secret"),))
        self.assertNotIn("secret", repr(credential))
        self.assertIsInstance(Client(agent_socket="/agent.sock")._transport._credentials, WorkloadIdentity)

    def test_default_identity_is_never_replaced_by_another(self):
        identity = WorkloadIdentity("/agent.sock", None)
        own, external = b"\x30\x0f\x06\x03\x55\x04\x0a\x0c\x08Chancery", b"\x30\x00"
        bundle = own + external

        def deliver(*names):
            response = _wire.X509SVIDResponse()
            for name in names:
                der = b"\x04\x01" + name.encode()
                response.svids.add(spiffe_id=f"spiffe://td/{name}", x509_svid=der, x509_svid_key=der, bundle=bundle)
            identity._update(response)
            return identity._credential

        first = deliver("a")
        self.assertEqual(first.tls.roots, _to_pem("CERTIFICATE", own), "an external root must not verify a node")
        self.assertEqual(deliver("b", "a"), first)
        self.assertIsNone(deliver("b"))
        self.assertEqual(deliver("a"), first)

    def test_missing_agent_is_named(self):
        with Client(agent_socket="unix:///missing.sock", timeout=0.05) as client:
            self.assertRaisesRegex(Error, "no SVID from the agent at `/missing.sock`", client.encrypt, "k", b"")
        self.assertRaisesRegex(Error, "closed", client.encrypt, "k", b"")

    def test_error_keeps_its_reason_between_processes(self):
        self.assertEqual(pickle.loads(pickle.dumps(Error("no", "SEALED"))).reason, "SEALED")
