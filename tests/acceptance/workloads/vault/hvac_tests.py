"""Runs hvac's own transit tests against VAULT_ADDR, except those named as arguments, and prints how many passed."""

import sys
import types
import unittest

import hvac
from tests import utils
from tests.utils.hvac_integration_test_case import HvacIntegrationTestCase

# These replace only the start of a server, and the question to its program for the version.
client = hvac.Client()
manager = types.SimpleNamespace(client=client, root_token=client.token, stop=lambda: None)
HvacIntegrationTestCase.setUpClass = classmethod(lambda cls: setattr(cls, "manager", manager))
utils.get_vault_version_string.cache = client.sys.read_seal_status()["version"]

case = "tests.integration_tests.api.secrets_engines.test_transit.TestTransit"
tests = {test.id().split(".")[-1]: test for test in unittest.defaultTestLoader.loadTestsFromName(case)}
for name in sys.argv[1:]:
    del tests[name]
result = unittest.TextTestRunner().run(unittest.TestSuite(tests.values()))
print(result.testsRun - len(result.skipped))
sys.exit(not result.wasSuccessful())
