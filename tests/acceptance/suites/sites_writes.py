"""Makes changes while the backup destination is slow or down, and while a follower lags."""

import base64
import contextlib
import signal
import socket
import time
import unittest

from harness import seaweedfs, tools
from harness.cluster import Cluster
from harness.curl import Curl
from harness.faults import Load, SlowLink, unusable
from harness.process import CommandFailed, wait_for

BYTES_PER_SECOND = 500_000
FLOOD_SECONDS = 80
PLAINTEXT = base64.b64encode(b"order 42").decode()


def setUpModule():
    tools.seaweedfs()


class NarrowLink(SlowLink):
    """A TCP proxy that copies `BYTES_PER_SECOND` in each direction of a connection."""

    def _copy(self, source, destination):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 14):
                time.sleep(len(data) / BYTES_PER_SECOND)
                destination.sendall(data)
            destination.shutdown(socket.SHUT_WR)


def large_approval(_):
    """A request for approval of a `CreateKey` whose description, field 18, has 750,000 bytes."""
    request = b"\x0a\x0fnamespaces/evil" + b"\x12\x01k" + b"\x92\x01\xb0\xe3\x2d" + b"x" * 750_000
    return {"steps": [{"action": "KeyService.CreateKey", "request": base64.b64encode(request).decode()}]}


def large_policies(number):
    """A change of 280 KB that the cluster accepts, and that counts as a revocation."""
    text = f'// {number} {"x" * 14_000}\nforbid (principal, action == Action::"Sign", resource);'
    return {"parent": "namespaces/evil", "changes": {"set": {f"large-{each}": text for each in range(20)}}}


class SlowDestination(unittest.TestCase):
    def test_flood_fails_no_other_tenant_and_forces_no_backup(self):
        with Cluster() as cluster:
            s3 = seaweedfs.SeaweedFS(cluster)
            link = NarrowLink(cluster, s3.endpoint.removeprefix("http://"))
            cluster.env |= s3.credentials | {"NO_PROXY": "*"}
            bucket = {"url": f"s3://{s3.bucket}/backups", "region": seaweedfs.REGION}
            cluster.config = cluster.backup_config(**bucket, endpoint=f"http://{link.address}")
            cluster.init()
            (node,) = cluster.nodes
            cluster.cli("namespace", "create", "evil")
            cluster.add_operator("ann", "key-admin")
            evil = Curl(cluster, node)
            for role in ("key-admin", "policy-admin"):
                cluster.cli("role", "grant", "operators/curl", role, "--namespace", "evil")
            cluster.cli("role", "revoke", "operators/curl", "admin", "--cluster-wide")
            backups = node.metric("backups_total")

            with contextlib.ExitStack() as stack:
                flood = lambda path, body: [stack.enter_context(Load(evil, node, path, body)) for _ in range(3)]
                approvals = flood("/v1/approvals", large_approval)
                policies = flood("/v1/policies:apply", large_policies)
                end = time.monotonic() + FLOOD_SECONDS
                while (now := time.monotonic()) < end:
                    key = f"key-{int(now * 1000)}"
                    cluster.cli("key", "create", key, "--timeout", "10s", credentials="ann")
                    cluster.cli("key", "disable", key, "--timeout", "10s", credentials="ann")

            self.assertEqual(node.metric("backups_total"), backups)
            for call in (call for load in approvals for call in load.calls):
                self.assertIn("approvals are not enabled", call.body)
            statuses = {call.status for load in policies for call in load.calls}
            self.assertLessEqual({200, 429}, statuses)


class MissingDestination(unittest.TestCase):
    def test_errors_say_what_is_in_effect_and_why(self):
        with Cluster() as cluster:
            cluster.config = cluster.backup_config()
            cluster.init()
            (node,) = cluster.nodes
            curl = Curl(cluster, node)
            cluster.cli("key", "create", "spare")
            cluster.cli("key", "create", "counted", "--max-uses", "1000", "--rotate-after-uses", "1000")
            counted = "/v1/namespaces/default/keys/counted"
            encrypt = lambda: curl(f"{counted}:encrypt", {"plaintext": PLAINTEXT})

            with unusable(cluster.backups):
                expected = "spare is disabled: the change is in effect.*would undo it.*destination is failing"
                with self.assertRaisesRegex(CommandFailed, expected):
                    cluster.cli("key", "disable", "spare", "--timeout", "10s")
                wait_for("the stall", lambda: node.metric("protection_stalled") == 1)
                batch = {"items": [{"plaintext": PLAINTEXT}] * 200}
                for _ in range(5):
                    self.assertEqual(curl(f"{counted}:batchEncrypt", batch)[0], 200)
                self.assertRegex(encrypt()[1]["error"]["message"], "usage limit.*destination is failing")
            wait_for("the rotation", lambda: encrypt()[0] == 200)


class LaggingFollower(unittest.TestCase):
    def test_rotation_ends_the_use_of_the_old_version(self):
        with Cluster() as cluster:
            cluster.config = cluster.backup_config()
            cluster.form()
            leader = cluster.leader()
            follower = next(node for node in cluster.nodes if node is not leader)
            curl = Curl(cluster, follower)
            cluster.cli("key", "create", "orders")
            encrypt = lambda: curl("/v1/namespaces/default/keys/orders:encrypt", {"plaintext": PLAINTEXT})
            wait_for("the follower to serve the key", lambda: encrypt()[0] == 200)

            follower.process.child.send_signal(signal.SIGSTOP)
            try:
                with self.assertRaisesRegex(CommandFailed, "PROPAGATION_PENDING"):
                    cluster.cli("key", "rotate", "orders", "--timeout", "6s", node=leader)
                # This returns once the follower's lease has expired.
                cluster.cli("key", "rotate", "orders", node=leader)
            finally:
                follower.process.child.send_signal(signal.SIGCONT)
            response = wait_for("the follower to serve again", lambda: (reply := encrypt())[0] == 200 and reply[1])
            self.assertEqual(response["version"], 3)
