"""The JSON API with curl, a generated client and schemathesis on a cluster with a history, and `buf lint`.

docs/reference/http-api.md describes the same setup for users.
"""

import json
import subprocess
import textwrap
import unittest
from base64 import b64decode, b64encode

from harness import tools
from harness.cluster import Cluster
from harness.curl import Curl
from harness.process import run, step, wait_for

KEYS = "/v1/namespaces/default/keys"
PLAINTEXT = b64encode(b"order 42").decode()

# Valid calls to these take a node or the test's own access away, after which 503 or 401 is the correct response.
DISRUPTIVE_OPERATIONS = (
    "SealService_Seal",
    "ClusterService_DrainNode",
    "ClusterService_RemoveNode",
    "ClusterService_TransferLeader",
    "OperatorService_RevokeOperator",
    "OperatorService_SuspendOperator",
)


def setUpModule():
    step("install the tools")
    tools.require("curl")
    tools.require("openssl")
    tools.schemathesis()
    tools.openapi_generator()
    tools.buf()


class JsonApi(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster().__enter__()
        cls.addClassCleanup(cls.cluster.__exit__, None, None, None)
        cls.cluster.form()
        cls.cluster.add_history()
        roles = wait_for("a healthy cluster", cls.cluster.members)
        follower = next(node for node in cls.cluster.nodes if roles[node.id]["role"] == "NODE_ROLE_FOLLOWER")
        cls.curl = Curl(cls.cluster, follower)

    def test_curl_creates_encrypts_and_decrypts_through_a_follower(self):
        status, key = self.curl(KEYS, {"keyId": "orders"})
        self.assertEqual((status, key["name"]), (200, "namespaces/default/keys/orders"))
        for version in ("--http1.1", "--http2"):
            _, encrypted = self.curl(f"{KEYS}/orders:encrypt", {"plaintext": PLAINTEXT}, version)
            _, decrypted = self.curl("/v1/namespaces/default:decrypt", {"ciphertext": encrypted["ciphertext"]}, version)
            self.assertEqual(decrypted["plaintext"], PLAINTEXT)
        records = self.cluster.cli("audit", "search", "--resource", key["name"])
        self.assertRegex(records, "curl.*CreateKey")
        self.assertRegex(records, "curl.*Encrypt")

    def test_generated_go_client_encrypts_and_decrypts(self):
        document = self.cluster.write("openapi.json", json.dumps(self.curl("/v1/openapi.json")[1]))
        program = tools.generated_go_client(document)
        self.curl(KEYS, {"keyId": "generated"})
        token = self.curl("/v1/accessTokens", {})[1]["token"]
        # Half of all checksums are too large for a signed 32-bit integer.
        self.assertEqual(run(program, self.curl.url, self.curl.ca_file, token, "generated"), "100 succeeded\n")

    def test_field_masks_have_two_spellings(self):
        self.curl(KEYS, {"keyId": "rotating"})
        for mask, period in (("rotation_period", "2592000s"), ("rotationPeriod", "5184000s")):
            status, key = self.curl(f"{KEYS}/rotating", {"updateMask": mask, "rotationPeriod": period}, "-X", "PATCH")
            self.assertEqual((status, key.get("rotationPeriod")), (200, period), key)

    def test_base64_may_have_line_breaks(self):
        self.curl(KEYS, {"keyId": "wrapped"})
        text = "order 42 " * 20
        lines = run("base64", input=text)
        status, encrypted = self.curl(f"{KEYS}/wrapped:encrypt", {"plaintext": lines})
        self.assertEqual(status, 200, encrypted)
        ciphertext = "\r\n".join(textwrap.wrap(encrypted["ciphertext"], 64))
        _, decrypted = self.curl("/v1/namespaces/default:decrypt", {"ciphertext": ciphertext})
        self.assertEqual(b64decode(decrypted["plaintext"]).decode(), text)
        # A shell script that pastes the lines into a string does not escape them.
        status, body = self.curl(f"{KEYS}/wrapped:encrypt", f'{{"plaintext": "{lines.strip()}"}}')
        self.assertEqual(status, 400)
        self.assertIn("base64 -w0", body["error"]["message"])

    def test_errors(self):
        encrypt = f"{KEYS}/retired:encrypt"
        for (status, body), expected in [
            (self.curl(encrypt, {"plaintext": PLAINTEXT}), (400, "KEY_DISABLED", "disabled")),
            (self.curl(encrypt, {"plaintext": 42}), (400, "INVALID_ARGUMENT", "`plaintext`")),
            (self.curl(encrypt, '{"plaintext": "aGk='), (400, "INVALID_ARGUMENT", "`plaintext`")),
            (self.curl(encrypt, {}, anonymous=True), (401, "CREDENTIAL_REJECTED", "credential")),
            (self.curl(encrypt, {}, "-H", "Origin: https://example.com"), (403, "PERMISSION_DENIED", "web pages")),
        ]:
            self.assertEqual((status, body["error"]["details"][0]["reason"]), expected[:2])
            self.assertIn(expected[2], body["error"]["message"])

    # This name sorts last, because the calls can change anything, including the CA that curl trusts.
    def test_schemathesis_finds_no_server_error_or_schema_mismatch(self):
        # Without these, almost every generated path would name a namespace or key that does not exist.
        self.curl(KEYS, {"keyId": "fuzzed"})
        configuration = '[parameters]\n"path.namespace" = "default"\n"path.key" = "fuzzed"\n'
        checks = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
        for options in ([], ["--config-file", self.cluster.write("existing.toml", configuration)]):
            excluded = DISRUPTIVE_OPERATIONS + (("NamespaceService_DestroyNamespace",) if options else ())
            command = [tools.schemathesis(), *options, "run", f"{self.curl.url}/v1/openapi.json", "--checks", checks]
            command += ["--tls-verify", self.curl.ca_file]
            command += ["--request-cert", self.curl.certificate, "--request-cert-key", self.curl.key]
            command += ["--phases", "fuzzing", "--max-examples", "10", "--seed", "1", "--request-timeout", "60"]
            command += ["--suppress-health-check", "all", "--exclude-operation-id-regex", f"^({'|'.join(excluded)})$"]
            subprocess.run([str(part) for part in command], cwd=self.cluster.directory, check=True)
        wait_for("a healthy cluster", self.cluster.members)


class DevCluster(unittest.TestCase):
    def test_printed_curl_command_works(self):
        with Cluster() as scratch:
            data = scratch.directory / "dev"
            dev = scratch.spawn("dev", [tools.chancery(), "dev", "--nodes", "1", "--data-dir", data])
            wait_for("the instructions", lambda: dev.assert_running() or "Ctrl-C" in dev.log.read_text())
            commands = dev.log.read_text().split("In another terminal:")[1].split("aws kms")[0]
            self.assertIn("ciphertext", json.loads(run("sh", "-ec", commands, env={"NO_PROXY": "*"})))


class ProtoFiles(unittest.TestCase):
    def test_buf_lint_passes(self):
        run(tools.buf(), "lint", cwd=tools.REPOSITORY / "proto")
