"""The Python SDK's examples, credentials, failover and packaging. The `sdk` suite includes these classes.

docs/sdk.md describes the same behavior for users.
"""

import contextlib
import functools
import hashlib
import json
import os
import select
import signal
import sqlite3
import subprocess
import sys
import tempfile
import unittest
from base64 import b64decode, b64encode
from pathlib import Path

from harness import tools
from harness.cluster import Cluster, spiffe_id
from harness.process import TIMEOUT, CommandFailed, free_port, run, wait_for
from harness.seaweedfs import REGION, SeaweedFS

SDK = tools.REPOSITORY / "sdk/python"
SCRIPTS = tools.WORKLOADS / "sdk"
CARD = "4111 1111 1111 1111"
CURRENT = (
    "cryptography==51.0.1 google-crc32c==1.9.1 grpcio==1.86.1 grpcio-tools==1.86.0 protobuf==7.37.1 spiffe==0.4.0 "
    "sqlalchemy==2.1.10"
)
# Only for the tests that CI omits.
WITH_TOOLS = (
    f"{CURRENT} boto3==1.45.8 mypy==2.5.0 ruff==0.17.8 types-grpcio==1.85.0.20261028 types-protobuf==7.37.0.20261223"
)
# The minimum versions in pyproject.toml. They have no wheels for Python 3.12 or later.
OLDEST = "cryptography==3.4.8 google-crc32c==1.5.0 grpcio==1.51.3 protobuf==4.22.0"


def dependencies(packages=CURRENT):
    """The directory of a virtual environment that has the packages."""
    return tools.venv(f"python-sdk-{hashlib.sha256(packages.encode()).hexdigest()[:8]}", *packages.split())


@functools.cache
def python(packages=CURRENT):
    """The interpreter of a virtual environment that has the packages and a fresh installation of the SDK."""
    interpreter = dependencies(packages) / "bin/python"
    tools.install(interpreter, "-m", "pip", "install", *packages.split(), SDK)
    return interpreter


class PythonPackage(unittest.TestCase):
    """Checks that need no cluster."""

    def test_unit_tests_pass(self):
        run(python(), "-m", "unittest", "discover", "-s", SDK / "tests")

    def test_types_and_style_are_clean(self):
        for command in (["mypy"], ["ruff", "check"], ["ruff", "format", "--check"]):
            run(python(WITH_TOOLS), "-m", *command, cwd=SDK, timeout=tools.INSTALL_TIMEOUT)

    def test_installed_package_is_typed(self):
        program = "import chancery; chancery.Client().crypto.sign(chancery.messages.SignRequest()).signature + 1"
        with self.assertRaisesRegex(CommandFailed, r'operand types for \+ \("bytes" and "int"\).*\nFound 1 error'):
            run(python(WITH_TOOLS), "-m", "mypy", "--strict", "--cache-dir", tools.TARGET / "mypy", "-c", program)

    def test_generated_code_is_up_to_date(self):
        run(python(), SDK / "codegen/generate.py", "--check")

    def test_imports_beside_other_stubs(self):
        with tempfile.TemporaryDirectory() as stubs:
            protos = ["chancery/kms/v1/crypto.proto", "chancery/kms/v1/kms.proto"]
            run(python(), "-m", "grpc_tools.protoc", "-I.", f"--python_out={stubs}", *protos, cwd=SDK / "../../proto")
            imports = ["import spiffe", "from chancery.kms.v1 import crypto_pb2", "from chancery import Client"]
            for order in (imports, imports[::-1]):
                run(python(), "-c", "; ".join(order), env={"PYTHONPATH": stubs})


class PythonClient(unittest.TestCase):
    """The tests share one cluster and one agent."""

    @classmethod
    def setUpClass(cls):
        python()
        cls.cluster = cluster = Cluster()
        # A failure makes the cluster keep its logs.
        cls.failure = "the setup failed"
        cls.addClassCleanup(lambda: cluster.__exit__(None, cls.failure, None))
        cluster.form()
        cls.socket = cluster.add_agent("host")
        cluster.cli("key", "create", "orders")
        cluster.cli("key", "create", "releases", "--algorithm", "ed25519")
        cluster.cli("key", "alias", "create", "current", "--key", "orders")
        cls.register("app")
        addresses = ",".join(node.address for node in cluster.nodes)
        cls.env = {"CHANCERY_ADDR": addresses, "SPIFFE_ENDPOINT_SOCKET": f"unix://{cls.socket}"}
        cls.ca_file = cluster.write("ca.pem", cluster.cli("ca", "root"))
        cls.failure = None

    def run(self, result):
        before = len(result.failures + result.errors)
        super().run(result)
        if len(result.failures + result.errors) > before:
            type(self).failure = f"{self} failed"

    @classmethod
    def register(cls, name):
        cls.cluster.cli("entry", "create", name, "--parent", "agents/host", "--selector", f"unix:uid:{os.geteuid()}")
        cls.cluster.cli("role", "grant", spiffe_id(name), "key-user", "--namespace", "default")

    def test_field_example(self):
        self.assertEqual(self.example("encrypt_field.py"), f"{CARD}\n")

    @unittest.skipIf(sys.version_info >= (3, 12), "the oldest supported libraries need Python 3.11 or earlier")
    def test_oldest_libraries_work(self):
        run(python(OLDEST), "-m", "unittest", "discover", "-s", SDK / "tests")
        self.assertEqual(run(python(OLDEST), SDK / "examples/encrypt_field.py", env=self.env), f"{CARD}\n")
        self.check("other_calls", interpreter=python(OLDEST))
        self.check("tasks", interpreter=python(OLDEST))

    def test_wheel_works_in_a_clean_environment(self):
        directory = self.cluster.directory / "clean"
        tools.install(python(), "-m", "pip", "wheel", "--no-deps", "--wheel-dir", directory, SDK)
        (wheel,) = directory.iterdir()
        version = run(tools.chancery(), "version").split()[1]
        self.assertEqual(wheel.name, f"chancery_client-{version}-py3-none-any.whl")
        tools.create_venv(directory, wheel)
        self.assertEqual(run(directory / "bin/python", SDK / "examples/encrypt_field.py", env=self.env), f"{CARD}\n")
        self.assertTrue(list(directory.glob("lib/*/site-packages/chancery_client-*/**/LICENSE")))

    def test_sqlalchemy_example(self):
        path = self.cluster.directory / "customers.db"
        rows = f"Ada {CARD}\nGrace None\n"
        self.assertEqual(self.example("sqlalchemy_column.py", f"sqlite:///{path}"), rows)
        self.assertEqual(self.example("sqlalchemy_column.py", f"sqlite:///{path}"), rows * 2)
        self.assertNotIn(CARD.encode(), path.read_bytes())
        with contextlib.closing(sqlite3.connect(path)) as database, database:
            (stored,) = database.execute("SELECT card FROM customers WHERE id = 1").fetchone()
            self.assertEqual(self.decrypt_with_cli(stored, "column=customers.card"), CARD.encode())
            database.execute("UPDATE customers SET card = ? WHERE id = 1", [stored[:-1]])
        with self.assertRaisesRegex(CommandFailed, "INVALID_CIPHERTEXT"):
            self.example("sqlalchemy_column.py", f"sqlite:///{path}")

    def test_s3_example(self):
        s3, directory = SeaweedFS(self.cluster), self.cluster.directory
        env = s3.credentials | {"AWS_ENDPOINT_URL": s3.endpoint, "AWS_DEFAULT_REGION": REGION, "NO_PROXY": "*"}
        # Large enough for a multipart upload.
        plaintext = os.urandom(20 * 2**20 + 1)
        (directory / "original").write_bytes(plaintext)
        self.example("s3_object.py", "upload", directory / "original", s3.bucket, "report", **env)
        self.example("s3_object.py", "download", directory / "copy", s3.bucket, "report", **env)
        self.assertTrue((directory / "copy").read_bytes() == plaintext)
        s3.download(directory / "bucket")
        stored = directory / "bucket/report"
        self.assertTrue(self.decrypt_with_cli(stored.read_bytes(), f"object={s3.bucket}/report") == plaintext)

        # Without its last segment, the object ends at a segment boundary.
        os.truncate(stored, stored.stat().st_size - 17)
        s3.upload(stored, "report")
        with self.assertRaisesRegex(CommandFailed, "INVALID_CIPHERTEXT"):
            self.example("s3_object.py", "download", directory / "truncated", s3.bucket, "report", **env)
        self.assertFalse((directory / "truncated").exists())

    def test_token_file_is_followed(self):
        self.cluster.add_operator("ci", "key-user")
        token = self.cluster.write("token", self.cluster.cli("auth", "token", "create", credentials="ci"))
        drivers = self.drivers(CHANCERY_TOKEN_FILE=token, CHANCERY_CACERT=self.ca_file)
        self.round_trip(drivers)
        (first,) = self.cluster.json("auth", "token", "list")
        self.cluster.cli("auth", "token", "revoke", first["name"])
        for driver in drivers:
            self.assertRaisesRegex(CommandFailed, "CREDENTIAL_REJECTED", self.round_trip, [driver])
        self.cluster.write("token.new", self.cluster.cli("auth", "token", "create", credentials="ci")).rename(token)
        self.round_trip(drivers)

        bundle = self.cluster.write("bundle.pem", self.cluster.cli("ca", "bundle", "show"))
        self.check("untrusted_node", CHANCERY_TOKEN_FILE=token, CHANCERY_CACERT=bundle)

    def test_agent_restart_is_invisible(self):
        running = self.drivers()
        self.round_trip(running)
        agent = self.cluster.agents["host"]
        agent.kill()
        self.round_trip(running)
        command = [tools.chancery(), "agent", "run", "--data-dir", self.cluster.directory / "host"]
        self.cluster.agents["host"] = self.cluster.spawn("host", [*command, "--socket", self.socket])
        wait_for("the agent", lambda: self.cluster.cli("agent", "health", "--socket", self.socket))
        self.round_trip(self.drivers())

        # Only a client that has reconnected to the agent gets the SVID that replaces a revoked one.
        self.cluster.cli("security", "identity", "revoke", "app")
        self.round_trip(running)

    def test_hung_node_is_skipped(self):
        drivers = self.drivers()
        self.round_trip(drivers)
        node = self.cluster.nodes[0]
        node.process.child.send_signal(signal.SIGSTOP)
        try:
            self.round_trip(drivers)
            self.round_trip(self.drivers())
        finally:
            node.process.child.send_signal(signal.SIGCONT)
        node.wait_until_ready()

    def test_workload_cannot_impersonate_a_node(self):
        files, address = self.cluster.directory / "impostor", f"127.0.0.1:{free_port()}"
        wait_for("an SVID", lambda: self.cluster.cli("agent", "svid", "fetch", "--socket", self.socket, "--out", files) or True)
        command = [tools.require("openssl"), "s_server", "-accept", address, "-alpn", "h2"]
        command += ["-cert", files / "svid.pem", "-key", files / "key.pem"]
        server = self.cluster.spawn("impostor", command, stdin=subprocess.PIPE)
        wait_for("the impostor", lambda: b"ACCEPT" in server.log.read_bytes())
        self.check("untrusted_node", CHANCERY_ADDR=address)
        self.assertNotIn(b"CryptoService", server.log.read_bytes())

    def test_other_calls_and_errors(self):
        self.check("other_calls")

    def test_threads_share_a_client(self):
        self.check("threads")

    def test_tasks_share_an_asyncio_client(self):
        self.check("tasks")

    def test_fork(self):
        self.check("fork")

    def example(self, name, *arguments, **env):
        interpreter = python(WITH_TOOLS) if name == "s3_object.py" else python()
        return run(interpreter, SDK / "examples" / name, *arguments, env=self.env | env)

    def check(self, name, interpreter=None, **env):
        run(interpreter or python(), SCRIPTS / "python_checks.py", name, env=self.env | env)

    def decrypt_with_cli(self, ciphertext, context):
        with tempfile.TemporaryDirectory() as directory:
            source, target = Path(directory, "in"), Path(directory, "out")
            source.write_bytes(ciphertext)
            self.cluster.cli("decrypt", "--context", context, "--in", source, "--out", target)
            return target.read_bytes()

    def drivers(self, **env):
        """Starts one process with the blocking client, and one with the asyncio client."""
        options = {"env": self.env | env, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        command = [python(), SCRIPTS / "driver.py"]
        drivers = [self.cluster.spawn(mode, [*command, mode], **options) for mode in ("blocking", "asyncio")]
        for driver in drivers:
            self.addCleanup(driver.stop)
        return drivers

    def round_trip(self, drivers):
        for driver in drivers:
            ciphertext = self.call(driver, "encrypt_value", b64encode(CARD.encode()).decode())
            self.assertEqual(b64decode(self.call(driver, "decrypt_value", ciphertext)).decode(), CARD)

    def call(self, driver, operation, data):
        print(json.dumps({"op": operation, "key": "orders", "data": data}), file=driver.child.stdin, flush=True)
        self.assertTrue(select.select([driver.child.stdout], [], [], TIMEOUT)[0], "the driver did not reply")
        reply = json.loads(driver.child.stdout.readline() or json.dumps({"error": driver.log.read_text()}))
        if "error" in reply:
            raise CommandFailed(reply["error"])
        return reply["data"]
