"""The Rust, Go and Python SDKs against real nodes and agents.

docs/sdk.md describes the same behavior for users.
"""

import contextlib
import functools
import itertools
import json
import os
import signal
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from harness import tools
from harness.cluster import Cluster, spiffe_id
from harness.driver import Driver, Traffic
from harness.process import CommandFailed, free_port, run, step, wait_for
from suites.sdk_python import PythonClient, PythonPackage, python  # noqa: F401 (unittest runs imported classes)

LANGUAGES = ("rust", "go", "python")
# From docs/spec/ciphertext.md.
HEADER, ENVELOPE_HEADER, SEGMENT, TAG = 90, 232, 65_536, 16
# The names sort differently as UTF-8 bytes and as UTF-16 code units.
BINDING = {"context": {"table": "cards", "é": "", "\U0001f511": "Grüße", "\uff21": "a"}, "aad": b"\xff\0row 7"}


class GoPackage(unittest.TestCase):
    """Checks that need no cluster."""

    def test_unit_tests_and_vectors_pass(self):
        # Vet analyzes every dependency, so it has its own test.
        tools.go_in_sdk("test", "-count=1", "-vet=off", "./...")

    def test_vet_finds_nothing(self):
        tools.go_in_sdk("vet", "./...")

    def test_generated_code_is_up_to_date(self):
        with tempfile.TemporaryDirectory() as directory:
            tools.go_in_sdk("generate", "./kmsv1", OUTPUT=directory, BUF=tools.buf())
            run("diff", "--recursive", "--exclude=doc.go", directory, tools.REPOSITORY / "sdk/go/kmsv1")

    def test_one_command_changes_the_module_path(self):
        old, new = (tools.REPOSITORY / "sdk/go/go.mod").read_text().split()[1], "example.net/owner/repository/sdk/go"
        driver = "tests/acceptance/workloads/sdk/go"
        with tempfile.TemporaryDirectory() as copy:
            run("cp", "--recursive", "--parents", "sdk/go", driver, "docs/sdk.md", copy, cwd=tools.REPOSITORY)
            run("sh", "-c", "git init && git add .", cwd=copy)
            run("sdk/go/set-module-path.sh", new, cwd=copy)
            self.assertRaises(CommandFailed, run, "git", "grep", "--fixed-strings", old, cwd=copy)
            self.assertIn(new, Path(copy, "docs/sdk.md").read_text())
            for module in ("sdk/go", driver):
                tools.go_in_sdk("vet", "-C", Path(copy, module), "./...")


class Compatibility(unittest.TestCase):
    """The tests share one node, one agent and one client for each SDK."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = cluster = Cluster()
        cls.addClassCleanup(cluster.__exit__, None, None, None)
        cluster.init()
        cls.env = register_workload(cluster)
        cluster.cli("key", "create", "chacha", "--algorithm", "chacha20-poly1305")
        cls.drivers = [start_driver(cluster, language, cls.env) for language in LANGUAGES]

    def test_each_sdk_decrypts_the_output_of_each(self):
        sizes = (0, 1, SEGMENT, SEGMENT + 1, 2 * SEGMENT, 3 * SEGMENT + 7)
        keys, kinds = ("orders", "chacha"), ("value", "stream")
        for writer, key, kind, size in itertools.product(self.drivers, keys, kinds, sizes):
            plaintext = os.urandom(size)
            ciphertext = writer.call(f"encrypt_{kind}", plaintext, key=key, **BINDING)
            self.assertEqual(ciphertext[:5], b"CHCY" + (b"\2" if key == "chacha" else b"\1"))
            for reader, operation in self.decryptions():
                with self.subTest(writer=writer.name, key=key, kind=kind, size=size, reader=reader.name, op=operation):
                    self.assertTrue(reader.call(operation, ciphertext, **BINDING) == plaintext)

    def test_each_sdk_rejects_tampered_ciphertexts(self):
        for writer, size in itertools.product(self.drivers, (20, 2 * SEGMENT + 20)):
            ciphertext = writer.call("encrypt_value", os.urandom(size), **BINDING)
            cases = [(name, data, BINDING) for name, data in tampered(ciphertext)]
            cases += [(f"no {field}", ciphertext, BINDING | {field: type(value)()}) for field, value in BINDING.items()]
            for reader, operation in self.decryptions():
                reader.call(operation, ciphertext, **BINDING)
                for name, data, binding in cases:
                    with self.subTest(writer=writer.name, size=size, change=name, reader=reader.name, op=operation):
                        with self.assertRaisesRegex(CommandFailed, "INVALID_CIPHERTEXT"):
                            reader.call(operation, data, **binding)

    def test_command_line_exchanges_files_with_each_sdk(self):
        source, target = self.cluster.directory / "in", self.cluster.directory / "out"

        def convert(data, *command):
            source.write_bytes(data)
            target.unlink(missing_ok=True)
            self.cluster.cli(*command, "--context", "a=b", "--in", source, "--out", target)
            return target.read_bytes()

        for driver, size in itertools.product(self.drivers, (20, 2 * SEGMENT + 20)):
            plaintext, context = os.urandom(size), {"a": "b"}
            self.assertTrue(convert(driver.call("encrypt_stream", plaintext, context=context), "decrypt") == plaintext)
            ciphertext = convert(plaintext, "encrypt", "orders")
            self.assertTrue(driver.call("decrypt_stream", ciphertext, context=context) == plaintext)

    def test_each_sdk_and_the_command_line_rewrap(self):
        cluster, context, plaintext = self.cluster, {"a": "b"}, os.urandom(2 * SEGMENT + 20)
        cluster.cli("key", "create", "old")
        encrypt = functools.partial(self.drivers[0].call, "encrypt_value", key="old", context=context)
        files = {"unary": encrypt(plaintext[:1000]), "envelope": encrypt(plaintext)}
        cluster.cli("key", "rotate", "old")

        results = []
        for driver, (name, data), key in itertools.product(self.drivers, files.items(), ("", "chacha")):
            # The header of an envelope file is enough.
            length = len(data) if name == "unary" else ENVELOPE_HEADER
            results.append((driver.name, name, driver.call("rewrap", data[:length], key, context) + data[length:]))
            self.assertRaisesRegex(CommandFailed, "INVALID_CIPHERTEXT", driver.call, "rewrap", data, key)

        directory = cluster.directory / "archive"
        directory.mkdir()
        for name, data in files.items():
            (directory / name).write_bytes(data)
            (directory / name).chmod(0o400)
        # Without this, root may write to read-only files.
        unprivileged = ["setpriv", "--bounding-set=-dac_override"] if os.geteuid() == 0 else []
        run(*unprivileged, tools.chancery(), "crypto", "rewrap", "--context", "a=b", directory, env=cluster.cli_environment())
        self.assertEqual({path.stat().st_mode & 0o777 for path in directory.iterdir()}, {0o400})
        results += [("cli", path.name, path.read_bytes()) for path in directory.iterdir()]

        cluster.cli("key", "disable", "old", "--version", "1")
        for reader, (writer, name, data) in itertools.product(self.drivers, results):
            with self.subTest(writer=writer, file=name, reader=reader.name):
                expected = plaintext if name == "envelope" else plaintext[:1000]
                self.assertTrue(reader.call("decrypt_stream", data, context=context) == expected)
                with self.assertRaisesRegex(CommandFailed, "KEY_DISABLED"):
                    reader.call("decrypt_stream", files[name], context=context)

    def test_go_follows_a_token_file(self):
        cluster = self.cluster
        cluster.add_operator("ci", "key-user")
        token = cluster.write("token", cluster.cli("auth", "token", "create", credentials="ci"))
        ca_file = cluster.write("ca.pem", cluster.cli("ca", "root"))
        driver = start_driver(cluster, "go", self.env | {"CHANCERY_TOKEN_FILE": token, "CHANCERY_CACERT": ca_file})
        driver.call("encrypt_value", b"")
        (issued,) = cluster.json("auth", "token", "list")
        cluster.cli("auth", "token", "revoke", issued["name"])
        self.assertRaisesRegex(CommandFailed, "CREDENTIAL_REJECTED", driver.call, "encrypt_value", b"")
        cluster.write("token.new", cluster.cli("auth", "token", "create", credentials="ci")).rename(token)
        driver.call("encrypt_value", b"")

    def test_go_refuses_a_workload_that_poses_as_a_node(self):
        identity, address = self.cluster.directory / "svid/identity.pem", f"127.0.0.1:{free_port()}"
        command = [tools.require("openssl"), "s_server", "-accept", address, "-alpn", "h2", "-cert", identity]
        impostor = self.cluster.spawn("impostor", command, stdin=subprocess.PIPE)
        wait_for("the impostor", lambda: b"ACCEPT" in impostor.log.read_bytes())
        env = self.env | {"CHANCERY_ADDR": f"{address},{self.cluster.nodes[0].address}"}
        start_driver(self.cluster, "go", env).call("encrypt_value", b"")
        wait_for("the client's alert", lambda: b"bad certificate" in impostor.log.read_bytes())
        self.assertNotIn(b"HTTP/2", impostor.log.read_bytes())

    def decryptions(self):
        return itertools.product(self.drivers, ("decrypt_value", "decrypt_stream"))


class Continuity(unittest.TestCase):
    """One client for each SDK makes calls throughout, and no call may fail."""

    def test_applications_see_no_error(self):
        with Cluster() as self.cluster, contextlib.ExitStack() as running:
            cluster = self.cluster
            cluster.form()
            cluster.add_history()
            env = register_workload(cluster)
            drivers = [start_driver(cluster, language, env) for language in LANGUAGES]
            self.applications = [running.enter_context(Traffic(cluster, driver)) for driver in drivers]
            for event in (self.kill_leader, self.hang_node, self.restart_agent, self.renew_three_times, self.taint):
                step(event.__name__.replace("_", " "))
                event()
            for each in self.applications:
                step(f"{each.name}: {each.rounds()} rounds, the longest took {each.longest_round:.1f} s")
            running.close()

            step("a quarantine does stop them")
            cluster.cli("security", "identity", "quarantine", "app")
            for driver in drivers:
                with self.assertRaisesRegex(CommandFailed, "CREDENTIAL_REJECTED|no identity issued"):
                    driver.call("encrypt_value", b"")

    def kill_leader(self):
        """The leader is first in the address list, but a client that has left it loses its own node as well."""
        in_use, leader = self.nodes_in_use(), self.cluster.leader()
        self.kill(leader)
        for application in self.applications:
            if in_use[application] != leader:
                self.kill(self.nodes_in_use()[application])

    def kill(self, node):
        node.process.kill()
        self.cluster.leader()
        self.advance()
        node.start()
        node.wait_until_ready()

    def hang_node(self):
        for node in set(self.nodes_in_use().values()):
            with suspended(node.process):
                self.advance()
            node.wait_until_ready()

    def restart_agent(self):
        agent = self.cluster.agents["host"]
        agent.kill()
        self.advance()
        self.cluster.agents["host"] = self.cluster.spawn("host", agent.child.args)

    def renew_three_times(self):
        """The audit log must show calls from each client with four different SVIDs."""
        used = {application: {serial_in(application.record())} for application in self.applications}

        def is_renewed():
            self.advance()
            return any(self.svid()[1] not in serials for serials in used.values())

        while min(map(len, used.values())) < 4:
            wait_for("a renewal", is_renewed, retry_on=())
            for application, serials in used.items():
                serials.add(self.wait_for_current_svid(application))
            step(", ".join(f"{each.name} has used {len(serials)} SVIDs" for each, serials in used.items()))

    def taint(self):
        """The agent is suspended meanwhile, so that every client has to wait for its new SVID."""
        with suspended(self.cluster.agents["host"]):
            authority = self.cluster.authority_of(self.svid()[0])
            self.cluster.cli("ca", "taint", authority, "--wait", "0s")
            self.wait_until_blocked()
        self.advance()

        def retired():
            self.advance()
            states = {row["id"]: row["state"] for row in self.cluster.json("ca", "status")}
            return states.get(authority, "AUTHORITY_STATE_RETIRED") == "AUTHORITY_STATE_RETIRED"

        wait_for("the tainted authority to leave the bundle", retired, retry_on=())
        self.assertNotEqual(self.cluster.authority_of(self.svid()[0]), authority)
        for application in self.applications:
            self.wait_for_current_svid(application)

    def wait_until_blocked(self):
        """Waits until no client has completed a round for a second."""
        first_seen = {}

        def is_blocked():
            rounds = tuple(application.rounds() for application in self.applications)
            return time.monotonic() - first_seen.setdefault(rounds, time.monotonic()) > 1

        wait_for("the nodes to reject the SVID", is_blocked, timeout=10)

    def advance(self):
        for application in self.applications:
            application.advance()

    def nodes_in_use(self):
        nodes = {str(node): node for node in self.cluster.nodes}
        return {application: nodes[application.record()["log"]] for application in self.applications}

    def svid(self):
        """The agent's current certificate for the workload, and its serial number."""
        certificate = (self.cluster.directory / "svid/svid.pem").read_text()
        described = run(tools.require("openssl"), "x509", "-noout", "-serial", input=certificate)
        return certificate, int(described.removeprefix("serial="), 16)

    def wait_for_current_svid(self, application):
        """Waits for a call with the agent's current SVID, and returns its serial number."""

        def current():
            serial = serial_in(application.record())
            return serial == self.svid()[1] and serial

        return wait_for(f"{application.name} to use the current SVID", current, retry_on=())


def register_workload(cluster):
    """Gives our processes an SVID that may use the key `orders`, and returns the environment of a client.

    The SVID has the shortest possible lifetime. The agent also writes it to the directory `svid`.
    """
    files = {"directory": cluster.directory / "svid", "user": f"{os.geteuid()}:{os.getegid()}"}
    socket = cluster.add_agent("host", files=[files])
    cluster.cli("key", "create", "orders")
    selector = f"unix:uid:{os.geteuid()}"
    cluster.cli("entry", "create", "app", "--parent", "agents/host", "--selector", selector, "--ttl", "60s")
    cluster.cli("role", "grant", spiffe_id("app"), "key-user", "--namespace", "default")
    wait_for("the SVID", (files["directory"] / "identity.pem").exists)
    leader = cluster.leader()
    return {
        "CHANCERY_ADDR": ",".join(node.address for node in sorted(cluster.nodes, key=lambda node: node != leader)),
        "SPIFFE_ENDPOINT_SOCKET": f"unix://{socket}",
        # The trust anchor of the Rust SDK.
        "CLUSTER_KEY": json.loads((cluster.directory / "root/identity.json").read_text())["cluster_key_hash"],
    }


def start_driver(cluster, language, env):
    if language == "python":
        command = [python(), tools.WORKLOADS / "sdk/driver.py"]
    else:
        command = [tools.go_driver() if language == "go" else tools.rust_driver()]
    return Driver(cluster, language, command, env)


def tampered(data):
    """Yields a name and a ciphertext for each change that must be detected."""
    start = ENVELOPE_HEADER if len(data) > SEGMENT else HEADER
    offsets = {"magic": 0, "suite": 4, "flags": 5, "key ID": 6, "version": 22, "salt": 26, "commitment": 58}
    offsets |= {"body": start, "tag": len(data) - 1}
    if start == ENVELOPE_HEADER:
        offsets |= {"key length": HEADER + 3, "wrapped key ID": HEADER + 10, "wrapped key": start - TAG - 1}
    for name, offset in offsets.items():
        yield name, data[:offset] + bytes([data[offset] ^ 4]) + data[offset + 1 :]
    for length in (0, HEADER - 1, start, start + TAG, len(data) - 1):
        yield f"truncated to {length}", data[:length]
    yield "trailing byte", data + b"\0"
    if start == ENVELOPE_HEADER:
        header, size = data[:start], SEGMENT + TAG
        first, second, last = (data[offset : offset + size] for offset in range(start, len(data), size))
        yield "last segment dropped", header + first + second
        yield "inner segment dropped", header + first + last
        yield "segment repeated", header + first + first + second + last
        yield "segments swapped", header + second + first + last


def serial_in(record):
    """The serial number of the SVID that made the call in an audit record."""
    return int(record["credential"].removeprefix("svid:"), 16)


@contextlib.contextmanager
def suspended(process):
    process.child.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.child.send_signal(signal.SIGCONT)
