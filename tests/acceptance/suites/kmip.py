"""Databases and storage servers against the KMIP port, which docs/operate/kmip.md describes."""

import contextlib
import functools
import hashlib
import json
import os
import random
import re
import secrets
import select
import shutil
import signal
import ssl
import unittest
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

from harness import guide, kmip, kmip_clients, kmip_tools, oasis, tools, ttlv
from harness.approvals import with_approval
from harness.aws import Endpoint
from harness.ceph import Ceph
from harness.cluster import Cluster, spiffe_id
from harness.curl import Curl
from harness.kmip import OperationFailed, name, operation, payload
from harness.process import CommandFailed, run, step, wait_for
from harness.ttlv import T, attribute
from harness.vault import LoadBalancer, Server

GUIDE = "operate/kmip.md"
MESSAGE_BYTES_MAX = 256 * 1024
CBC = T.CRYPTOGRAPHIC_PARAMETERS(
    T.BLOCK_CIPHER_MODE("CBC"), T.PADDING_METHOD("PKCS5"), T.CRYPTOGRAPHIC_ALGORITHM("AES")
)
SYMMETRIC_KEYS = attribute("Object Type", "SYMMETRIC_KEY")
# Every operation on an object, with the fields that follow its identifier.
OBJECT_OPERATIONS = {
    "GET": [],
    "GET_ATTRIBUTES": [],
    "GET_ATTRIBUTE_LIST": [],
    "ENCRYPT": [CBC, T.DATA(b"data")],
    "DECRYPT": [CBC, T.DATA(bytes(16)), T.IV_COUNTER_NONCE(bytes(16))],
    "ADD_ATTRIBUTE": [attribute("x-other", "value")],
    "MODIFY_ATTRIBUTE": [name("other")],
    "DELETE_ATTRIBUTE": [T.ATTRIBUTE_NAME("Name")],
    "REKEY": [],
    "ACTIVATE": [],
    "REVOKE": [T.REVOCATION_REASON(T.REVOCATION_REASON_CODE("KEY_COMPROMISE"))],
    "DESTROY": [],
}

# Set by `setUpModule`. `balancer` passes each connection to the next node.
cluster = balancer = None


def setUpModule():
    global cluster, balancer
    step("install the tools")
    kmip_tools.pykmip()
    kmip_tools.go_client()

    step("form the cluster")
    cluster = Cluster(kmip=True, vault_api=True, aws_api=True).__enter__()
    unittest.addModuleCleanup(lambda: cluster.__exit__(None, KmipTest.failure, None))
    cluster.config = cluster.backup_config()
    cluster.form()
    balancer = LoadBalancer(cluster, *listeners())
    KmipTest.failure = None


def listeners():
    return [SimpleNamespace(address=node.kmip) for node in cluster.nodes if node.process.child.poll() is None]


def on_each_node(client):
    return [client.using(address=each.address) for each in listeners()]


def enroll(client_name, *flags, **options):
    return kmip.enroll(cluster, client_name, balancer.address, *flags, **options)


@functools.cache
def ceph():
    step("start Ceph")
    return Ceph(cluster)


def has_connections(address):
    """Whether a client has a connection to a local port that it has not closed, although the server may have."""
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    port, established, close_wait = f":{int(address.split(':')[1]):04X}", "01", "08"
    return any(remote.endswith(port) and state in (established, close_wait) for _, _, remote, state, *_ in rows)


def apply_policy(policy_name, text):
    cluster.cli("apply", cluster.write(f"{policy_name}.cedar", text))
    cluster.cli("policy", "status", "--wait", "60s")


class KmipTest(unittest.TestCase):
    # Makes the cluster keep its logs.
    failure = "the setup failed"

    def run(self, result):
        super().run(result)
        if not result.wasSuccessful():
            KmipTest.failure = "a test failed"

    @functools.cached_property
    def client_name(self):
        return self.id().rpartition(".test_")[2].replace("_", "-")[:48].strip("-")

    @functools.cached_property
    def client(self):
        """A client that only this test uses."""
        return enroll(self.client_name)

    def migrate(self, source, *flags, owner=None):
        """Returns the action for each object."""
        files = (part for pair in zip(("--cert", "--key", "--ca-file"), source.files) for part in pair)
        flags = ["--from", source.address, *files, "--client", owner or self.client.principal, *flags]
        return {item["path"]: item["action"] for item in cluster.json("migrate", "kmip", *flags)}

    def assert_fails(self, reason, call, *arguments):
        """Returns the message of the error."""
        with self.assertRaises(OperationFailed) as caught:
            call(*arguments)
        self.assertEqual(caught.exception.reason, reason, caught.exception)
        return caught.exception.message

    def assert_audited(self, client, outcome, *texts):
        """Waits for a record of the KMIP port that has all of `texts`."""

        def is_recorded():
            records = cluster.json("audit", "search", "--principal", client.principal, "--outcome", outcome)["records"]
            found = (json.dumps(record) for record in records if record["front_end"] == "kmip")
            return any(all(text in record for text in texts) for record in found)

        wait_for(f"a record with {outcome} and {texts}", is_recorded, timeout=60)


class Access(KmipTest):
    def assert_hidden(self, owner, other):
        """Checks that the owner's object looks to `other` like one that does not exist, and returns its identifier."""
        identifier, missing = owner.create(name("orders")), f"kmip-{secrets.token_hex(16)}"
        before = owner.attributes(identifier)
        for call, fields in OBJECT_OPERATIONS.items():
            with self.subTest(call):
                refused, absent = (
                    self.assert_fails("ITEM_NOT_FOUND", other.on, each, call, *fields).replace(each, "ID")
                    for each in (identifier, missing)
                )
                self.assertEqual(refused, absent)
        for criteria in ([], [name("orders")], [SYMMETRIC_KEYS], [attribute("Unique Identifier", identifier)]):
            self.assertEqual(other.locate(*criteria), [])
        own = other.create(name("orders"))
        self.assertEqual((owner.locate(name("orders")), other.locate(name("orders"))), ([identifier], [own]))
        self.assertEqual(owner.attributes(identifier), before)
        return identifier

    def test_another_client_is_refused(self):
        other = enroll("neighbor")
        identifier = self.assert_hidden(self.client, other)
        self.assert_audited(other, "deny", f"Get?id={identifier}")
        self.assert_audited(other, "deny", f"Destroy?id={identifier}")

    def test_another_tenant_is_refused(self):
        cluster.cli("namespace", "create", "rival")
        other = enroll("rival", "--namespace", "rival")
        # Even a policy of its own that allows everything ends at the namespace.
        everything = cluster.write("everything.cedar", "permit (principal, action, resource);")
        cluster.cli("apply", everything, "--namespace", "rival")
        identifier = self.assert_hidden(self.client, other)
        self.assert_audited(other, "deny", f"Get?id={identifier}")
        self.assertEqual(len(cluster.json("key", "list", "--namespace", "rival")), 1)

    def test_forbid_is_enforced(self):
        locked, free = self.client.create(), self.client.create()
        self.client.on(locked, "ACTIVATE")
        cluster.cli("key", "update", locked, "--label", "hold=legal")
        apply_policy(
            "hold",
            'forbid (principal, action == Action::"ExportKmipObject", resource) when { resource.hasTag("hold") };',
        )
        for client in on_each_node(self.client):
            # Encrypt and Decrypt are an oracle for the key, so they need the same permission.
            for call in ("GET", "ENCRYPT", "DECRYPT"):
                self.assert_fails("PERMISSION_DENIED", client.on, locked, call, *OBJECT_OPERATIONS[call])
            client.get(free)
        self.assert_audited(self.client, "deny", "ExportKmipObject", locked, "policies/hold")
        self.assert_audited(self.client, "allow", "ExportKmipObject", free)
        replacement = self.client.on(locked, "REKEY")["UNIQUE_IDENTIFIER"]
        self.assert_fails("PERMISSION_DENIED", self.client.get, replacement)

    def test_revoked_certificate_is_refused(self):
        identifier = self.client.create()
        with contextlib.ExitStack() as stack:
            sessions = [stack.enter_context(client.session()) for client in on_each_node(self.client)]
            for session in sessions:
                session.get(identifier)
            cluster.cli("auth", "token", "revoke", self.client.token)
            for client in sessions + on_each_node(self.client):
                self.assert_fails("AUTHENTICATION_NOT_SUCCESSFUL", client.get, identifier)
            with self.assertRaises((OSError, EOFError), msg="the node closes the connection"):
                sessions[0].get(identifier)
        self.assert_audited(self.client, "deny", "revoked")
        with self.assertRaisesRegex(CommandFailed, "revoked"):
            enroll(self.client_name)

    def test_thief_cannot_lock_or_hide_a_key_unnoticed(self):
        client, identifier = self.client, self.client.create(name("orders"), attribute("Object Group", "mysql"))
        client.on(identifier, "ACTIVATE")
        start = T.ATTRIBUTE(T.ATTRIBUTE_NAME("Process Start Date"), ttlv.Item("ATTRIBUTE_VALUE", "DateTime", 2**33))
        self.assert_fails("PERMISSION_DENIED", client.on, identifier, "ADD_ATTRIBUTE", start)
        client.on(identifier, "MODIFY_ATTRIBUTE", attribute("Name", T.NAME_VALUE("orders"), T.NAME_TYPE("URI")))
        self.assertEqual(client.locate(name("orders")), [identifier])
        client.on(identifier, "DELETE_ATTRIBUTE", T.ATTRIBUTE_NAME("Object Group"))
        self.assert_audited(client, "allow", "old_groups", "mysql")
        cluster.cli("key", "update", identifier, "--label", "sensitive=true")
        client.on(identifier, "REKEY")
        wait_for("a finding", lambda: "moved the name" in json.dumps(cluster.json("security", "finding", "list")))

    def test_unknown_certificate_is_refused(self):
        identifier, stranger = self.client.create(), self.client.using(directory=cluster.directory / "stranger")
        stranger.directory.mkdir()
        shutil.copy(self.client.directory / "ca.crt", stranger.directory)
        self.assert_fails("AUTHENTICATION_NOT_SUCCESSFUL", stranger.get, identifier)
        kmip.self_signed(stranger.directory, "client", "-subj", f"/CN={self.client_name}")
        for call, *fields in (["GET", T.UNIQUE_IDENTIFIER(identifier)], ["DISCOVER_VERSIONS"], ["CERTIFY"]):
            self.assert_fails("AUTHENTICATION_NOT_SUCCESSFUL", stranger.call, call, *fields)

    def test_other_keys_are_out_of_reach(self):
        key = f"kmip-{secrets.token_hex(16)}"
        cluster.cli("key", "create", key, "--exportable")
        cluster.cli("role", "grant", self.client.principal, "key-user")
        shared = f'principal == Workload::"{self.client.principal}", action == Action::"UseSharedKmipObject"'
        apply_policy("reach", f"permit ({shared}, resource);")
        for call, fields in OBJECT_OPERATIONS.items():
            with self.subTest(call):
                self.assert_fails("ITEM_NOT_FOUND", self.client.on, key, call, *fields)
        self.assertEqual(self.client.locate(), [])

    def test_other_apis_neither_return_nor_use_the_material(self):
        key, node = secrets.token_bytes(32), cluster.leader()
        identifier = self.client.register(kmip.symmetric_key(key), kmip.ENCRYPT_AND_DECRYPT)
        self.client.on(identifier, "ACTIVATE")
        self.assertEqual(self.client.get(identifier), key)
        curl, shown = Curl(cluster, node), [cluster.cli("key", "describe", identifier, "-o", "json")]
        apply_policy("curl", 'permit (principal == Operator::"curl", action, resource is Key);')

        step("the command line, as an admin")
        kmip.self_signed(cluster.directory, "recipient", key="rsa:3072")
        recipient = cluster.write(
            "recipient.pub", run("openssl", "pkey", "-in", cluster.directory / "recipient.key", "-pubout")
        )
        for command in (
            ["encrypt"],
            ["crypto", "sign"],
            ["key", "rotate"],
            ["key", "export", "--recipient-key", recipient],
        ):
            with self.subTest(command), self.assertRaisesRegex(CommandFailed, "KMIP|export"):
                cluster.cli(*command, identifier, "-o", "json", input="data")

        step("the JSON API, with every permission")
        paths = curl("/v1/openapi.json")[1]["paths"]
        for rpc in ("ExportKmipObject", "EncryptWithKmipObject", "DecryptWithKmipObject"):
            (path,) = (path for path, methods in paths.items() if rpc in methods.get("post", {}).get("operationId", ""))
            status, body = curl(re.sub("{.*?}", "default", path), {"identifier": identifier})
            self.assertIn("only through the KMIP port", json.dumps(body), (path, status))

        step("the Vault and AWS APIs, which can use another key")
        cluster.cli("cluster", "mount", "create", "transit")
        cluster.cli("key", "create", "native")
        vault = Server(node.vault, curl.ca_file, cluster.cli("auth", "token", "create").strip())
        body = {"plaintext": "AA==", "input": "AA=="}
        self.assertEqual(vault.send("POST", "transit/encrypt/native", body)[0], 200)
        for route in ("POST encrypt", "POST hmac", "POST datakey/plaintext", "GET export/encryption-key", "GET backup"):
            method, path = route.split()
            status, response = vault.send(method, f"transit/{path}/{identifier}", body if method == "POST" else None)
            self.assertGreaterEqual(status, 400, (route, response))
        with self.assertRaisesRegex(CommandFailed, "KMIP"):
            cluster.cli("key", "update", identifier, "--vault-name", "transit/exposed")
        keys = json.loads(cluster.cli("auth", "aws", "credentials"))
        aws = Endpoint(node.aws, curl.ca_file).using_keys(keys).client()
        for call, members in ((aws.encrypt, {"Plaintext": b"data"}), (aws.generate_data_key, {"NumberOfBytes": 32})):
            call(KeyId="native", **members)
            self.assertRaises(aws.exceptions.ClientError, call, KeyId=identifier, **members)

        step("the client's certificate on the API port")
        as_client = Server(node.address, curl.ca_file, certificate=self.client.files[:2])
        self.assertEqual(as_client.send("GET", "whoami")[0], 401)

        step("descriptions, audit records, logs, disks and backups")
        shown.append(cluster.cli("audit", "search", "--resource", f"keys/{identifier}", "-o", "json"))
        paths = [*cluster.backups.rglob("*"), *(node.process.log for node in cluster.nodes), *node.data.rglob("*")]
        contents = [text.encode() for text in shown] + [path.read_bytes() for path in paths if path.is_file()]
        for form in (key, key.hex().encode(), b64encode(key)):
            self.assertFalse(any(form in content for content in contents))


class Administration(KmipTest):
    def test_object_is_a_key_like_others(self):
        identifier = self.client.create(name("orders"))
        (listed,) = cluster.json("key", "list", "--filter", f'kmip.owner="{self.client.principal}"')
        self.assertEqual((listed["kmip"]["identifier"], listed["kmip"]["names"]), (identifier, ["orders"]))
        self.assert_audited(self.client, "allow", "CreateKmipObject", identifier)
        key = self.client.get(identifier)
        cluster.cli("key", "disable", identifier)
        for client in on_each_node(self.client):
            self.assert_fails("PERMISSION_DENIED", client.get, identifier)
        cluster.cli("key", "enable", identifier)
        self.assertEqual(self.client.get(identifier), key)
        cluster.cli("key", "update", identifier, "--deletion-protection", "on")
        self.assert_fails("PERMISSION_DENIED", self.client.on, identifier, "DESTROY")

    def test_change_waits_for_a_node_that_is_down(self):
        identifier, leader = self.client.create(name("orders")), cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        self.addCleanup(follower.wait_until_ready)
        self.addCleanup(follower.process.child.send_signal, signal.SIGCONT)
        follower.process.child.send_signal(signal.SIGSTOP)
        # The follower could serve the old name until its lease ends.
        client = self.client.using(address=leader.kmip)
        replacement = client.on(identifier, "REKEY")["UNIQUE_IDENTIFIER"]
        self.assertEqual(client.locate(), [replacement, identifier])

    def test_quota_limits_objects(self):
        cluster.cli("namespace", "create", "small", "--max-keys", "1")
        client = enroll("small", "--namespace", "small")
        client.create()
        self.assertRegex(self.assert_fails("GENERAL_FAILURE", client.create), "quota|limit")

    def test_admin_undoes_destroy(self):
        identifier = self.client.create(name("orders"))
        key = self.client.get(identifier)
        self.client.on(identifier, "DESTROY")
        for client in on_each_node(self.client):
            self.assert_fails("ITEM_NOT_FOUND", client.get, identifier)
            self.assertEqual(client.locate(name("orders")), [])
        cluster.cli("key", "restore", identifier)
        self.assert_fails("PERMISSION_DENIED", self.client.get, identifier)
        cluster.cli("key", "enable", identifier)
        self.assertEqual(self.client.locate(name("orders")), [identifier])
        self.assertEqual(self.client.get(identifier), key)

    def test_restored_object_stays_revoked_and_yields_its_name(self):
        old = self.client.create(name("orders"))
        self.client.on(old, "ACTIVATE")
        encrypted = self.client.on(old, "ENCRYPT", CBC, T.DATA(b"data"))
        self.client.revoke(old)
        self.client.on(old, "DESTROY")
        new = self.client.create(name("orders"))
        for verb in ("restore", "enable"):
            cluster.cli("key", verb, old)
        self.assertEqual(self.client.locate(name("orders")), [new])
        self.assertEqual(self.client.on(old, "DECRYPT", CBC, *encrypted.value[1:])["DATA"], b"data")
        self.assert_fails("PERMISSION_DENIED", self.client.on, old, "ENCRYPT", CBC, T.DATA(b"data"))

    def test_approval_rules_cover_admins_but_not_clients(self):
        approved = lambda command: with_approval(command, functools.partial(cluster.cli, credentials="bob"))
        cluster.add_operator("bob", "auditor")
        cluster.cli("role", "grant", "operators/bob", "admin", "--cluster-wide")
        cluster.cli("auth", "approval", "set-rules", "--required", "1")
        self.addCleanup(approved, lambda: cluster.cli("auth", "approval", "set-rules", "--required", "0"))
        self.assertRaisesRegex(CommandFailed, "approval", enroll, "approved")
        client = approved(lambda: enroll("approved"))

        identifier = client.create(name("orders"))
        key = client.get(identifier)
        client.on(identifier, "ACTIVATE")
        client.on(identifier, "REKEY")
        client.revoke(identifier)
        client.on(identifier, "DESTROY")
        for verb in ("restore", "enable"):
            approved(lambda: cluster.cli("key", verb, identifier))
        self.assertEqual(client.get(identifier), key)

        step("a move needs approval")
        source = kmip.start_pykmip(cluster, "approved-source")
        moved = source.register(kmip.secret_data(b"password"))
        self.assertRaisesRegex(CommandFailed, "approval", self.migrate, source, owner="approved")
        approved(lambda: self.migrate(source, owner="approved"))
        self.assertEqual(client.get(moved), b"password")

        step("one admin cannot become the client, but can stop it")
        with self.assertRaisesRegex(CommandFailed, "approval"):
            enroll("approved", directory="impostor")
        impostor = client.using(directory=cluster.directory / "impostor")
        self.assert_fails("AUTHENTICATION_NOT_SUCCESSFUL", impostor.get, identifier)
        self.assertRaisesRegex(CommandFailed, "approval", cluster.cli, "auth", "token", "revoke", client.token)
        cluster.cli("security", "identity", "quarantine", client.principal)
        self.assert_fails("AUTHENTICATION_NOT_SUCCESSFUL", client.get, identifier)


class Certificates(KmipTest):
    def test_tls_versions_and_key_types(self):
        for key in ("generated", "rsa:2048"):
            directory = f"appliance-{key.replace(':', '-')}"
            if key != "generated":
                kmip.self_signed(cluster.directory / directory, "client", key=key)
            client = enroll("appliance", directory=directory)
            for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
                with self.subTest(key=key, version=version), client.using(tls_version=version).session() as session:
                    self.assertEqual(session.connection.version(), version.name.replace("_", "."))
                    self.assertEqual(len(session.get(session.create())), 32)
        old = ["-connect", client.address, "-tls1_1", "-cipher", "DEFAULT@SECLEVEL=0"]
        self.assertRaisesRegex(
            CommandFailed, "alert (protocol version|handshake failure)", run, "openssl", "s_client", *old
        )

    def test_enrollment_refuses_what_is_unsafe_or_cannot_work(self):
        for key in ("rsa:1024", "rsa-pss", "ed448"):
            kmip.self_signed(cluster.directory / "unusable", "client", key=key)
            self.assertRaisesRegex(CommandFailed, "TLS needs", enroll, "unusable", directory="unusable")
        cluster.cli("auth", "login-role", "create", "has-token")
        cluster.cli("auth", "login-role", "create-token", "has-token")
        self.assertRaisesRegex(CommandFailed, "already used", enroll, "has-token")
        self.assertEqual(self.client.files[1].stat().st_mode & 0o777, 0o600)
        self.assertRaisesRegex(CommandFailed, "is in namespace", enroll, self.client_name, "--namespace", "other")

    def test_renewal_keeps_the_objects(self):
        identifier = self.client.create(name("orders"))
        renewed = enroll(self.client_name, directory="renewed")
        self.assertEqual(renewed.get(identifier), key := self.client.get(identifier))
        cluster.cli("auth", "token", "revoke", self.client.token)
        self.assert_fails("AUTHENTICATION_NOT_SUCCESSFUL", self.client.get, identifier)
        self.assertEqual((renewed.locate(name("orders")), renewed.get(identifier)), ([identifier], key))

    def test_expiry_ends_an_open_connection(self):
        with enroll("brief", "--ttl", "15s").session() as session:
            identifier = session.create()
            self.assert_fails(
                "AUTHENTICATION_NOT_SUCCESSFUL", wait_for, "the expiry", lambda: not session.get(identifier)
            )

    def test_workload_uses_its_svid(self):
        socket, directory = cluster.add_agent("host"), cluster.directory / "svid"
        self.addCleanup(cluster.agents["host"].stop)
        cluster.cli("entry", "create", "database", "--parent", "agents/host", "--selector", f"unix:uid:{os.getuid()}")

        def fetch():
            run(tools.chancery(), "agent", "svid", "fetch", "--socket", socket, "--out", directory)
            shutil.copy(directory / "key.pem", directory / "client.key")
            return shutil.copy(directory / "svid.pem", directory / "client.crt")

        wait_for("the SVID", fetch)
        (directory / "ca.crt").write_text(cluster.cli("ca", "root"))
        client = kmip.Client(balancer.address, directory, spiffe_id("database"))
        self.assert_fails("PERMISSION_DENIED", client.create)
        cluster.cli("role", "grant", client.principal, "kmip-client")
        identifier = client.create()
        self.assertEqual(cluster.json("key", "describe", identifier)["kmip"]["owner"], client.principal)
        kmip_clients.store_with_kmip_go(client)(client)
        cluster.cli("security", "identity", "quarantine", client.principal)
        for each in on_each_node(client):
            self.assert_fails("AUTHENTICATION_NOT_SUCCESSFUL", each.get, identifier)


class Clients(KmipTest):
    def test_ceph(self):
        # Ceph can send a user name and password, which are ignored.
        for settings in ({}, {"username": "ceph", "password": "unused"}):
            kmip_clients.point_ceph_to(ceph(), self.client, **settings)
            read = kmip_clients.store_with_ceph(ceph(), self.client)
            read(self.client)
        self.assertRaises(CommandFailed, ceph().put, "object", "text", key="missing")
        identifier = self.client.locate()[0]
        cluster.cli("key", "disable", identifier)
        self.assertRaises(CommandFailed, read, self.client)
        cluster.cli("key", "enable", identifier)
        wait_for("Ceph to read the object again", lambda: read(self.client) is None)

    def test_mongodb(self):
        for delegated, action in ((False, "ExportKmipObject"), (True, "DecryptWithKmipObject")):
            with self.subTest(delegated=delegated):
                read = kmip_clients.store_with_mongodb(self.client, delegated)
                read(self.client)
                identifier = self.client.locate()[0]
                self.assert_audited(self.client, "allow", action, identifier)
                cluster.cli("key", "disable", identifier)
                self.assertRaisesRegex(CommandFailed, "disabled", read, self.client)

    def test_kmip_go(self):
        for minor in range(5):
            with self.subTest(f"1.{minor}"):
                kmip_clients.kmip_go(self.client, "lifecycle", minor)

    def test_pykmip(self):
        for minor in range(5):
            with self.subTest(f"1.{minor}"), kmip_clients.pykmip(self.client.using(version=minor)) as proxy:
                self.check_pykmip(proxy, minor)

    def check_pykmip(self, proxy, minor):
        enums, objects = kmip_tools.library("kmip.core.enums"), kmip_tools.library("kmip.pie.objects")
        aes, masks = enums.CryptographicAlgorithm.AES, enums.CryptographicUsageMask
        failure = kmip_tools.library("kmip.pie.exceptions").KmipOperationFailure
        name_type = enums.AttributeType.NAME
        locate = lambda text: proxy.locate(attributes=[proxy.attribute_factory.create_attribute(name_type, text)])

        # PyKMIP gives the same name to every object that has none.
        for key in (secrets.token_bytes(16), secrets.token_bytes(32)):
            self.assertEqual(proxy.get(proxy.register(objects.SymmetricKey(aes, len(key) * 8, key))).value, key)
        identifier = proxy.create(
            aes, 256, name=f"key-{minor}", cryptographic_usage_mask=[masks.ENCRYPT, masks.DECRYPT]
        )
        self.assertEqual(locate(f"key-{minor}"), [identifier])
        key = proxy.get(identifier).value
        proxy.activate(identifier)
        self.assertIn("State", proxy.get_attribute_list(identifier))
        # PyKMIP cannot parse the `Digest` of version 1.0, which has no format.
        found = proxy.get_attributes(identifier, None if minor else ["State"])[1]
        values = {each.attribute_name.value: each.attribute_value for each in found}
        self.assertEqual(values["State"].value, enums.State.ACTIVE)
        if minor >= 2:
            cbc = {"cryptographic_algorithm": aes, "block_cipher_mode": enums.BlockCipherMode.CBC}
            cbc["padding_method"] = enums.PaddingMethod.PKCS5
            ciphertext, iv = proxy.encrypt(b"plaintext", identifier, cbc)
            self.assertEqual(proxy.decrypt(ciphertext, identifier, cbc, iv), b"plaintext")
        self.assertRaisesRegex(failure, "PERMISSION_DENIED", proxy.destroy, identifier)
        if minor >= 1:
            self.assertEqual(values["Digest"].digest_value.value, hashlib.sha256(key).digest())
        replacement = proxy.rekey(identifier, offset=0)
        self.assertEqual(locate(f"key-{minor}"), [replacement])
        self.assertNotEqual(proxy.get(replacement).value, key)
        proxy.revoke(enums.RevocationReasonCode.SUPERSEDED, identifier)
        proxy.destroy(identifier)
        self.assertRaisesRegex(failure, "ITEM_NOT_FOUND", proxy.get, identifier)


class Guide(KmipTest):
    def test_commands_give_the_outputs_shown(self):
        directory, source = cluster.directory / "guide", kmip.start_pykmip(cluster, "guide-source")
        shutil.copytree(source.directory, directory / "old")
        source.create(name("images"))
        (directory / "bin").mkdir()
        (directory / "bin/chancery").symlink_to(tools.chancery())
        path = f"{directory}/bin:{kmip_tools.pykmip()}/bin:{os.environ['PATH']}"
        host, port = balancer.address.split(":")
        replacements = {'"kms.example.org", 5696': f'"{host}", {port}', "old-kms.example.org:5696": source.address}
        replacements["pip install pykmip"] = "true"

        def execute(script):
            return terminal.run(functools.reduce(lambda text, pair: text.replace(*pair), replacements.items(), script))

        reader = guide.Reader(["CERTIFICATE_ID", "KEY_ID"])
        with guide.Terminal(directory, cluster.cli_environment() | {"PATH": path}) as terminal:
            for block in guide.blocks(GUIDE):
                if "key restore" in block.script:
                    renewed = kmip.Client(balancer.address, directory / "ceph-kmip-2")
                    key = renewed.get(reader.values["KEY_ID"])
                    renewed.on(reader.values["KEY_ID"], "DESTROY")
                reader.follow(block, execute)

        step("the key is back, and the other client can only read it")
        identifier, replica = reader.values["KEY_ID"], kmip.Client(balancer.address, directory / "replica-kmip")
        self.assertEqual((renewed.get(identifier), replica.get(identifier)), (key, key))
        for call in ("ACTIVATE", "REKEY", "DESTROY"):
            self.assert_fails("PERMISSION_DENIED", replica.on, identifier, call)
        self.assert_fails("ITEM_NOT_FOUND", replica.get, renewed.create())
        self.assertEqual(replica.locate(), [])
        self.assertEqual(renewed.get(*renewed.locate(name("images"))), source.get("1"))
        (moved,) = (key["name"] for key in cluster.json("key", "list", "--filter", "kmip.names:images"))
        cluster.cli("key", "update", moved, "--label", "shared-with=replica")
        self.assertEqual(replica.get(moved.rpartition("/")[2]), source.get("1"))


class Messages(KmipTest):
    """Most tests use one node, and check that it serves others meanwhile and afterward."""

    def setUp(self):
        self.node = cluster.nodes[0]
        self.client = enroll(self.client_name).using(address=self.node.kmip)
        self.identifier = self.client.create(name("orders"))
        self.request = self.client.message(operation("GET", T.UNIQUE_IDENTIFIER(self.identifier)))

    def tearDown(self):
        self.client.get(self.identifier)
        self.assertNotIn("panicked", self.node.process.log.read_text())

    def assert_invalid(self, data):
        self.assert_fails("INVALID_MESSAGE", payload, self.client.send(data)["BATCH_ITEM"])

    def test_batches(self):
        create, missing = operation("CREATE", *kmip.create_fields(), id=b"1"), T.UNIQUE_IDENTIFIER("missing")
        results = self.client.batch(create, operation("ACTIVATE", id=b"2"), operation("GET", id=b"3"))
        self.assertEqual([result["UNIQUE_BATCH_ITEM_ID"] for result in results], [b"1", b"2", b"3"])
        self.assertEqual(len({payload(result)["UNIQUE_IDENTIFIER"] for result in results}), 1)

        # After a failure, an operation without an identifier must not apply to an earlier object.
        items = [operation("LOCATE", name("orders")), operation("GET", missing), operation("DESTROY")]
        for option, expected in (("STOP", 2), ("CONTINUE", 3)):
            first, *rest = self.client.batch(*items, options=[T.BATCH_ERROR_CONTINUATION_OPTION(option)])
            self.assertEqual(payload(first)["UNIQUE_IDENTIFIER"], self.identifier)
            self.assertEqual([result["RESULT_REASON"] for result in rest], ["ITEM_NOT_FOUND"] * (expected - 1))
        (refused,) = self.client.batch(*items, options=[T.BATCH_ERROR_CONTINUATION_OPTION("UNDO")])
        self.assert_fails("FEATURE_NOT_SUPPORTED", payload, refused)

    def test_unsupported_requests_get_the_standard_error(self):
        served = self.client.call("QUERY", T.QUERY_FUNCTION("QUERY_OPERATIONS")).values("OPERATION")
        self.assertCountEqual(
            served, [*OBJECT_OPERATIONS, "CREATE", "REGISTER", "LOCATE", "QUERY", "DISCOVER_VERSIONS"]
        )
        for other in set(ttlv.enumeration("Operation").__members__) - set(served):
            self.assert_fails("OPERATION_NOT_SUPPORTED", self.client.call, other)
        self.assert_fails("RESPONSE_TOO_LARGE", self.client.using(max_response_bytes=280).get, self.identifier)
        wrapping = T.KEY_WRAPPING_SPECIFICATION(T.WRAPPING_METHOD("ENCRYPT"))
        self.assert_fails("FEATURE_NOT_SUPPORTED", self.client.on, self.identifier, "GET", wrapping)
        self.assert_fails("FEATURE_NOT_SUPPORTED", self.client.create, attribute("Extractable", False))
        self.assert_fails("INVALID_FIELD", self.client.create, name("orders"))

    def test_client_of_version_2_can_negotiate(self):
        newer, older = kmip.protocol_version(0, major=2), kmip.protocol_version(3)
        message = lambda item: ttlv.encode(T.REQUEST_MESSAGE(T.REQUEST_HEADER(newer, T.BATCH_COUNT(1)), item))
        response = self.client.send(message(operation("DISCOVER_VERSIONS", newer, older)))
        self.assertEqual(payload(response["BATCH_ITEM"]).value, (older,))
        self.assert_invalid(message(operation("LOCATE")))

    def test_malformed_messages(self):
        request, text = self.request, self.identifier.encode()
        header = ttlv.decode(request)["REQUEST_HEADER"]
        cases = {
            "HTTP": b"GET / HTTP/1.1\r\n\r\n",
            "empty": ttlv.header("REQUEST_MESSAGE", "Structure", 0),
            "a response": ttlv.header("RESPONSE_MESSAGE", "Structure", len(request) - 8) + request[8:],
            "a field that is longer than its structure": request[:12] + b"\xff\xff\xff\xf8" + request[16:],
            "an unknown type": request[:11] + b"\x0f" + request[12:],
            "text that is not UTF-8": request.replace(text, b"\xff" * len(text)),
            "fewer items than its count": ttlv.encode(T.REQUEST_MESSAGE(header)),
            "too many items": self.client.message(*[operation("QUERY")] * 101),
        }
        for description, data in cases.items():
            with self.subTest(description):
                self.assert_invalid(data)

    def test_every_mutated_message_gets_a_response(self):
        generator, target = random.Random(1), T.UNIQUE_IDENTIFIER(self.client.create())
        self.client.on(target.value, "ACTIVATE")
        items = [operation(call, target, *OBJECT_OPERATIONS[call]) for call in ("ENCRYPT", "DECRYPT", "GET_ATTRIBUTES")]
        items += [operation("LOCATE", T.MAXIMUM_ITEMS(1), name("orders")), operation("CREATE", *kmip.create_fields())]
        with self.client.connect() as connection:
            for _ in range(300):
                data = bytearray(self.client.message(generator.choice(items)))
                data[generator.randrange(8, len(data))] = generator.choice([0, 1, 0x7F, 0xFF, generator.randrange(256)])
                connection.sendall(data)
                # The response can echo a mutated operation, which has no name.
                self.assertEqual(kmip.receive(connection)[:4], ttlv.header("RESPONSE_MESSAGE", "Structure", 0)[:4])

    def test_oversized_messages(self):
        for length in (MESSAGE_BYTES_MAX + 8, 2**32 - 8):
            with self.subTest(length), self.client.session() as session:
                response = session.send(ttlv.header("REQUEST_MESSAGE", "Structure", length))
                self.assert_fails("INVALID_MESSAGE", payload, response["BATCH_ITEM"])
                self.assertRaises(OSError, kmip.receive, session.connection)
        self.client.on(self.identifier, "ACTIVATE")
        data = bytes(MESSAGE_BYTES_MAX - 1024)
        self.assertEqual(len(self.client.on(self.identifier, "ENCRYPT", CBC, T.DATA(data))["DATA"]), len(data) + 16)

    def test_deeply_nested_message(self):
        nested = (ttlv.header("ATTRIBUTE", "Structure", length) for length in range(MESSAGE_BYTES_MAX - 8, -8, -8))
        self.assert_invalid(ttlv.header("REQUEST_MESSAGE", "Structure", MESSAGE_BYTES_MAX) + b"".join(nested))

    def test_slow_messages_are_cut_off(self):
        def is_cut_off(client, first, rest):
            """Sends `first` at once, and then a byte of `rest` each second, for at most half a minute."""
            with client.connect() as connection:
                connection.sendall(first)
                for index in range(30):
                    if select.select([connection], [], [], 1)[0]:
                        with contextlib.suppress(OSError):
                            return not connection.recv(1)
                        return True
                    connection.sendall(rest[index : index + 1])
            return False

        request, anonymous = self.request, self.without_certificate()
        cases = {
            "a body that stops": (self.client, request[:20], b""),
            "a body that trickles": (self.client, request[:8], request[8:]),
            "a silent connection without a certificate": (anonymous, b"", b""),
        }
        with ThreadPoolExecutor(len(cases)) as pool:
            results = {description: pool.submit(is_cut_off, *case) for description, case in cases.items()}
            self.client.get(self.identifier)
        self.assertEqual([description for description, result in results.items() if not result.result()], [])

    def test_unfinished_messages_take_bounded_memory(self):
        # A connection without a valid certificate lasts only seconds, so the certificate is revoked once all are open.
        flooder, node = enroll("flooder").using(address=self.node.kmip), self.node.process
        self.client.on(self.identifier, "ACTIVATE")
        flooder.locate()
        with contextlib.ExitStack() as stack:
            connections = [stack.enter_context(flooder.connect()) for _ in range(560)]
            cluster.cli("auth", "token", "revoke", flooder.token)
            sizes, poll = [node.resident_bytes()], select.poll()
            for connection in connections:
                connection.sendall(ttlv.header("REQUEST_MESSAGE", "Structure", MESSAGE_BYTES_MAX))
                poll.register(connection, select.POLLIN)
            self.client.on(self.identifier, "ENCRYPT", CBC, T.DATA(bytes(MESSAGE_BYTES_MAX - 1024)))
            are_closed = lambda: sizes.append(node.resident_bytes()) or len(poll.poll(0)) == len(connections)
            wait_for("the node to close the connections", are_closed)
        # The messages have 140 MiB, and all unauthenticated clients together may use 128 MiB.
        step(f"the node grew by {(max(sizes) - sizes[0]) >> 20} MiB")
        self.assertLess(max(sizes) - sizes[0], 128 << 20)

    def without_certificate(self):
        directory = cluster.directory / "anonymous"
        directory.mkdir(exist_ok=True)
        shutil.copy(self.client.directory / "ca.crt", directory)
        return self.client.using(directory=directory)


class Migration(KmipTest):
    def test_data_stays_readable_after_a_move_from_pykmip(self):
        source = kmip.start_pykmip(cluster)
        kmip_clients.point_ceph_to(ceph(), source)
        # Ceph has stored the names of its keys, and the others their identifiers.
        reads = [kmip_clients.store_with_ceph(ceph(), source) for _ in range(2)]
        reads += [kmip_clients.store_with_mongodb(source), kmip_clients.store_with_kmip_go(source)]
        source.revoke(source.create(name("stolen")), "KEY_COMPROMISE")

        migrate = functools.partial(self.migrate, source, owner=self.client_name)
        identifiers = source.locate()
        self.assertEqual((len(identifiers), self.client.locate()), (5, []))
        self.assertEqual(migrate("--dry-run"), dict.fromkeys(identifiers, "create"))
        self.assertEqual(self.client.locate(), [])
        self.assertEqual(migrate(), dict.fromkeys(identifiers, "create"))
        self.assertEqual(migrate(), dict.fromkeys(identifiers, "unchanged"))
        kept = ("Name", "State", "Object Type", "Initial Date")
        for identifier in identifiers:
            self.assertEqual(self.client.get(identifier), source.get(identifier))
            self.assertEqual(self.client.attributes(identifier, *kept), source.attributes(identifier, *kept))

        step("switch the clients")
        kmip_clients.point_ceph_to(ceph(), self.client)
        for read in [*reads, kmip_clients.store_with_ceph(ceph(), self.client)]:
            read(self.client)
        self.assert_audited(self.client, "allow", "ExportKmipObject", "Get?id=1")
        self.assert_fails("ITEM_NOT_FOUND", enroll("bystander").get, "1")

    def test_locate_keeps_its_order(self):
        source = kmip.start_pykmip(cluster, "ordered")
        # As text, the identifier 10 comes before 9.
        for _ in range(11):
            source.create()
        self.migrate(source)
        self.assertEqual(self.client.locate(), source.locate())

    def test_move_does_not_take_a_name_and_its_key_can_be_replaced(self):
        source = kmip.start_pykmip(cluster, "clashing")
        moved, own = source.create(name("invoices")), self.client.create(name("invoices"))
        source.on(moved, "ACTIVATE")
        self.assertRaisesRegex(CommandFailed, f"already finds .*{own}", self.migrate, source)
        self.assertEqual(self.client.locate(), [own])
        self.client.on(own, "DESTROY")
        self.assertEqual(self.migrate(source), {moved: "create"})
        self.client.on(self.client.on(moved, "REKEY")["UNIQUE_IDENTIFIER"], "ENCRYPT", CBC, T.DATA(b"data"))

    def test_openssl_reaches_and_verifies_a_server_with_only_cbc(self):
        source = kmip.start_pykmip(cluster, "rsa", key="rsa:2048")
        identifier = source.register(kmip.secret_data(secret := bytes(range(256)) + b"\nQ\r\n"))
        self.assertRaisesRegex(CommandFailed, "add `--openssl`", self.migrate, source)
        for wrong in ("other.example.org", "127.0.0.2"):
            self.assertRaisesRegex(CommandFailed, "mismatch", self.migrate, source, "--openssl", "--server-name", wrong)
        distrusting = source.using(directory=shutil.copytree(source.directory, cluster.directory / "distrusting"))
        kmip.self_signed(distrusting.directory, "ca")
        self.assertRaisesRegex(CommandFailed, "certificate verify failed", self.migrate, distrusting, "--openssl")
        self.assertEqual(self.migrate(source, "--openssl"), {identifier: "create"})
        self.assertEqual(self.client.get(identifier), secret)

        step("a server that has only a common name, and closes each connection")
        with kmip.limited_server(source) as server:
            self.assertEqual(self.migrate(server, "--openssl", "--server-name", "ca"), {identifier: "unchanged"})

    def test_no_object_is_missed_or_confused(self):
        source = kmip.start_pykmip(cluster, "limited")
        secret = source.register(kmip.secret_data(b"first password"))
        item = T.OPAQUE_OBJECT(T.OPAQUE_DATA_TYPE("NONE"), T.OPAQUE_DATA_VALUE(b"data"))
        registered = source.call("REGISTER", T.OBJECT_TYPE("OPAQUE_DATA"), T.TEMPLATE_ATTRIBUTE(), item)
        opaque = registered["UNIQUE_IDENTIFIER"]
        keys = [source.create(name(f"key-{number}")) for number in range(4)]
        expected = {opaque: "fail"} | dict.fromkeys([secret, *keys], "create")

        def migrate(server, *flags):
            with self.assertRaises(CommandFailed) as caught:
                self.migrate(server, *flags)
            done = caught.exception.done
            return {item["path"]: item["action"] for item in json.loads(done.stdout)}, done.stderr

        for limits, also_fails, warns in (
            ({"page": 2}, {}, False),
            ({"ignores_offset": True}, {}, True),
            ({"version": 0}, {}, True),
            ({"page": 6, "ignores_offset": True, "total": 7}, {"Locate": "fail"}, False),
        ):
            with self.subTest(limits), kmip.limited_server(source, **limits) as server:
                actions, errors = migrate(server, "--dry-run")
                self.assertEqual((actions, "cannot page" in errors), (expected | also_fails, warns))
        self.assertEqual(migrate(source)[0], expected)

        step("another server has other objects with the same identifiers, lengths and names")
        other = kmip.start_pykmip(cluster, "other")
        other.register(kmip.secret_data(b"other password"))
        other.create(), other.create(name("key-0"))
        self.assertEqual(migrate(other)[0], {secret: "fail", opaque: "create", keys[0]: "fail"})
        self.assertEqual(self.client.get(secret), b"first password")


class Nodes(KmipTest):
    def test_own_certificate_and_compromise_recovery(self):
        with Cluster(kmip=True) as own:
            own.init()
            (node,) = own.nodes
            client = kmip.enroll(own, "db", node.kmip)
            key = client.get(identifier := client.create(name("orders")))

            step("a recovery keeps the objects, but replaces the API root and revokes the certificate")
            own.cli("cluster", "recovery", "start")
            pins = wait_for("new keys", lambda: own.json("cluster", "recovery", "show-pins", "--data-dir", node.data))
            own.cli("context", "pin", "set", "--cluster-key", pins["cluster_key_hash"])
            renewed = kmip.enroll(own, "db", node.kmip, directory="renewed")
            self.assertEqual(wait_for("the new root", lambda: renewed.get(identifier)), key)
            shutil.copy(renewed.directory / "ca.crt", client.directory)
            self.assert_fails("AUTHENTICATION_NOT_SUCCESSFUL", client.get, identifier)
            self.assertIn(identifier, json.dumps(own.json("cluster", "recovery", "status")["exposed_resources"]))

            step("the node presents an RSA certificate of its own")
            extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:false"]
            kmip.self_signed(renewed.directory, "ca", *extensions, key="rsa:2048")
            node.config = f'[tls]\ncertificate = "{renewed.directory}/ca.crt"\nkey = "{renewed.directory}/ca.key"\n'
            node.restart()
            with renewed.using(tls_version=ssl.TLSVersion.TLSv1_2).session() as session:
                self.assertIn("ECDHE-RSA", session.connection.cipher()[0])
                self.assertEqual(session.get(*session.locate(name("orders"))), key)


class Oasis(KmipTest):
    """The module has the SKLC and SKFF cases for every version but 1.2. harness/oasis.py lists the variations."""

    def run_cases(self, names, versions):
        for case in names:
            files = oasis.find(case)
            self.assertEqual(sorted(files), versions, case)
            for path in files.values():
                with self.subTest(path.name):
                    oasis.run_case(self.client, path)

    def test_symmetric_key_lifecycle(self):
        self.run_cases([f"SKLC-M-{number}" for number in (1, 2, 3)], [0, 1, 3, 4])

    def test_symmetric_key_foundry(self):
        self.run_cases([f"SKFF-M-{number}" for number in (1, 2, 3, 5, 6, 7, 9, 10, 11)], [0, 1, 3, 4])

    def test_cases_that_need_3des_are_refused(self):
        for case in ("SKFF-M-4", "SKFF-M-8", "SKFF-M-12"):
            for path in oasis.find(case).values():
                self.assertIn('value="DES3"', path.read_text())
                self.assertRaisesRegex(
                    AssertionError, "(?s)response 1:.*INVALID_FIELD", oasis.run_case, self.client, path
                )
        self.assertEqual(self.client.locate(), [])


class Replayed(KmipTest):
    """The requests of products that do not run here, as their source or other servers' guides describe them."""

    def percona(self, minor):
        """Percona's library has a buffer of fixed size."""
        return self.client.using(version=minor, max_response_bytes=8192)

    def locate_like_percona(self, *criteria):
        """Pages with `Offset Items`, a field of version 1.3, in version 1.0. Fails if that would never end."""
        found = []
        while page := self.percona(0).locate(T.MAXIMUM_ITEMS(16), T.OFFSET_ITEMS(len(found)), *criteria):
            self.assertLessEqual(len(page), 16)
            self.assertFalse(set(page) & set(found), "the offset was ignored")
            found += page
        return found

    def test_percona_pg_tde(self):
        keys = {key_name: secrets.token_bytes(16) for key_name in ("principal", "principal-2")}
        for key_name, key in keys.items():
            self.assertEqual(self.locate_like_percona(SYMMETRIC_KEYS, name(key_name)), [])
            self.percona(4).register(kmip.symmetric_key(key), *kmip.aes_attributes(128), name(key_name))
        for key_name, key in keys.items():
            (identifier,) = self.locate_like_percona(SYMMETRIC_KEYS, name(key_name))
            # The key is never activated.
            self.assertEqual(self.percona(0).get(identifier), key)

    def test_percona_mysql(self):
        group, old, stored = attribute("Object Group", "mysql"), self.percona(0), {}
        ungrouped = old.create(name("ungrouped"))
        for number in range(35):
            secret, key_name = secrets.token_bytes(32), name(f"INNODBKey-{number}")
            item = (kmip.symmetric_key(secret), *kmip.aes_attributes()) if number else (kmip.secret_data(secret),)
            identifier = self.percona(4).register(*item, key_name, group)
            old.on(identifier, "ACTIVATE")
            stored[identifier] = secret, key_name["ATTRIBUTE_VALUE"]

        step("load everything, as at a start")
        secrets_only = attribute("Object Type", "SECRET_DATA")
        keys, others = (self.locate_like_percona(kind, group) for kind in (SYMMETRIC_KEYS, secrets_only))
        self.assertEqual((len(keys), len(others)), (34, 1))
        self.assertCountEqual(self.locate_like_percona(SYMMETRIC_KEYS), [*keys, ungrouped])
        self.assertEqual(
            {each: (old.get(each), old.attributes(each, "Name")["Name"]) for each in keys + others}, stored
        )
        old.revoke(keys[0], "UNSPECIFIED")
        old.on(keys[0], "DESTROY")
        self.assertEqual(self.locate_like_percona(SYMMETRIC_KEYS, group), keys[1:])

    def test_percona_mongodb(self):
        client = self.percona(0)
        for key in (secrets.token_bytes(32), secrets.token_bytes(32)):
            identifier = client.register(kmip.symmetric_key(key), *kmip.aes_attributes())
            client.on(identifier, "ACTIVATE")
            self.assertEqual(
                (client.get(identifier), client.attributes(identifier, "State")), (key, {"State": "ACTIVE"})
            )
        # The server polls the state, and stops when its key is no longer active.
        client.revoke(identifier)
        self.assertEqual(client.attributes(identifier, "State"), {"State": "DEACTIVATED"})

    def test_ceph_csi(self):
        identifier, iv, passphrase = self.client.create(), secrets.token_bytes(16), secrets.token_hex(20)
        self.client.on(identifier, "ACTIVATE")

        def call(cipher, data):
            with self.client.session() as session:
                offered = kmip.protocol_version(4)
                self.assertEqual(session.call("DISCOVER_VERSIONS", offered).value, (offered,))
                fields = [T.UNIQUE_IDENTIFIER(identifier), CBC, T.DATA(data), T.IV_COUNTER_NONCE(iv)]
                (result,) = session.batch(operation(cipher, *fields, id=(item_id := secrets.token_bytes(16))))
                self.assertEqual((result["OPERATION"], result["UNIQUE_BATCH_ITEM_ID"]), (cipher, item_id))
                return payload(result)["DATA"]

        ciphertext = call("ENCRYPT", passphrase.encode())
        self.assertEqual(call("DECRYPT", ciphertext).decode(), passphrase)
        flags = ["-aes-256-cbc", "-a", "-A", "-K", self.client.get(identifier).hex(), "-iv", iv.hex()]
        self.assertEqual(run("openssl", "enc", *flags, input=passphrase).strip(), b64encode(ciphertext).decode())

    def test_vsphere(self):
        client = self.client.using(version=1, tls_version=ssl.TLSVersion.TLSv1_2)
        self.assertIn(kmip.protocol_version(1), client.call("DISCOVER_VERSIONS").value)
        functions = ("QUERY_OPERATIONS", "QUERY_OBJECTS", "QUERY_SERVER_INFORMATION")
        described = client.call("QUERY", *map(T.QUERY_FUNCTION, functions))
        self.assertLessEqual({"CREATE", "GET", "GET_ATTRIBUTES", "ADD_ATTRIBUTE"}, set(described.values("OPERATION")))
        self.assertTrue(described["VENDOR_IDENTIFICATION"])
        identifier = client.create()
        self.assertEqual(client.attributes(identifier)["Cryptographic Length"], 256)
        custom = {"x-Product": "VMware vSphere", "x-Vendor": "VMware, Inc.", "x-Product_Version": "7.0.3"}
        added, target = [attribute(*pair) for pair in custom.items()], T.UNIQUE_IDENTIFIER(identifier)
        items = [operation("ADD_ATTRIBUTE", target, each, id=bytes([index + 1])) for index, each in enumerate(added)]
        self.assertEqual([payload(result)["ATTRIBUTE"] for result in client.batch(*items)], added)
        self.assertEqual(client.attributes(identifier, *custom), custom)
        self.assertEqual(len(client.get(identifier)), 32)

    def test_synology(self):
        client, secret = self.client.using(version=2, tls_version=ssl.TLSVersion.TLSv1_2), secrets.token_bytes(64)
        described = client.call("QUERY", T.QUERY_FUNCTION("QUERY_OPERATIONS"), T.QUERY_FUNCTION("QUERY_OBJECTS"))
        self.assertEqual(client.locate(name("volume-1")), [])
        policy, mask = attribute("Operation Policy Name", "default"), attribute("Cryptographic Usage Mask", 2)
        identifier = client.register(kmip.secret_data(secret), mask, policy, name(secrets.token_hex()))
        self.assertEqual(client.on(identifier, "MODIFY_ATTRIBUTE", name("volume-1"))["ATTRIBUTE"], name("volume-1"))
        client.on(identifier, "ACTIVATE")
        self.assertEqual((client.locate(name("volume-1")), client.get(identifier)), ([identifier], secret))
        self.assertIn("SECRET_DATA", described.values("OBJECT_TYPE"))

    def test_truenas(self):
        enums, objects = kmip_tools.library("kmip.core.enums"), kmip_tools.library("kmip.pie.objects")
        with kmip_clients.pykmip(self.client.using(version=2)) as proxy:
            # A dataset's new key gets the name of its old one.
            for secret in (b"first", b"second"):
                identifier = proxy.register(objects.SecretData(secret, enums.SecretDataType.PASSWORD, name="tank/data"))
                proxy.activate(identifier)
                self.assertEqual(proxy.get(identifier).value, secret)
                proxy.revoke(enums.RevocationReasonCode.CESSATION_OF_OPERATION, identifier)
                proxy.destroy(identifier)
            self.assertEqual(proxy.locate(), [])


class SiteLoss(KmipTest):
    """This destroys the shared cluster. It runs last, because `unittest` sorts the classes by name."""

    def test_clients_survive_a_leader_kill_and_a_restore(self):
        client, reads = self.client, []
        stores = [kmip_clients.store_with_pykmip, kmip_clients.store_with_kmip_go, kmip_clients.store_with_mongodb]
        stores += [functools.partial(kmip_clients.store_with_mongodb, delegated=True)]
        stores += [functools.partial(kmip_clients.store_with_ceph, ceph())]

        def store_and_read():
            balancer.point_to(*listeners())
            # Ceph reuses a connection whose node is gone, and fails, until it has not needed one for five seconds.
            wait_for("Ceph to close its idle connections", lambda: not has_connections(balancer.address))
            reads.extend(store(client) for store in stores)
            for read in reads:
                read(client)

        cluster.add_history()
        balancer.point_to(*listeners())
        kmip_clients.point_ceph_to(ceph(), client)
        store_and_read()
        revoked = enroll(self.client_name, directory="revoked")

        step("kill the leader")
        (leader := cluster.leader()).process.kill()
        wait_for("the other nodes", lambda: all(node.is_ready() for node in cluster.nodes if node is not leader))
        cluster.leader()
        store_and_read()
        leader.start()
        leader.wait_until_ready()
        balancer.point_to(*listeners())

        step("lose all nodes just after the last replies")
        destroyed, secret = client.create(), secrets.token_bytes(32)
        client.on(destroyed, "DESTROY")
        cluster.cli("auth", "token", "revoke", revoked.token)
        created, registered = client.batch(
            operation("CREATE", *kmip.create_fields(name("last"))),
            operation("REGISTER", T.OBJECT_TYPE("SECRET_DATA"), T.TEMPLATE_ATTRIBUTE(), kmip.secret_data(secret)),
        )
        for node in cluster.nodes:
            node.process.child.kill()
        for node in cluster.nodes:
            node.process.kill()
            shutil.rmtree(node.data)
        cluster.restore("--force")
        balancer.point_to(*listeners())
        self.assertEqual(client.get(payload(registered)["UNIQUE_IDENTIFIER"]), secret)
        self.assertEqual(client.locate(name("last")), [payload(created)["UNIQUE_IDENTIFIER"]])
        self.assert_fails("ITEM_NOT_FOUND", client.get, destroyed)
        self.assert_fails("AUTHENTICATION_NOT_SUCCESSFUL", revoked.locate)
        store_and_read()
