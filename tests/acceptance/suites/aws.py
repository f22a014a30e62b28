"""Auto-unseal against moto's KMS, and continuous backup to SeaweedFS's S3."""

import contextlib
import signal
import unittest

from harness import seaweedfs
from harness.cluster import Cluster, Node
from harness.moto import Kms
from harness.process import CommandFailed, step, wait_for


class AutoUnseal(unittest.TestCase):
    def test_nodes_unseal_with_kms_and_recover_from_a_lost_key(self):
        with Cluster() as cluster:
            kms, shares = Kms(cluster), cluster.directory / "shares"
            old_key = kms.create_key()
            cluster.seal, cluster.config = "awskms", kms.config(old_key)
            cluster.env |= kms.credentials | {"NO_PROXY": "*"}
            cluster.init("--seal-shares-dir", shares)
            joined = cluster.add_node()
            cluster.add_node()
            cluster.cli("key", "create", "orders")
            self.assert_seals(cluster, old_key)

            step("the recovery shares cannot be deleted")
            with self.assertRaisesRegex(CommandFailed, "needs recovery shares"):
                cluster.cli("seal", "delete", 1, node=joined)

            step("both seals survive new shares and a new root key")
            shares = cluster.directory / "new-shares"
            cluster.cli("seal", "rekey", "--seal-shares-dir", shares)
            wait_for("the old shares to be dropped", lambda: all(len(slots(cluster, n)) == 2 for n in cluster.nodes))
            self.assert_seals(cluster, old_key)
            joined.restart()

            step("a node that starts during an outage says why it is sealed, and retries")
            with paused(kms.process):
                self.restart_sealed(cluster, joined, "cannot reach AWS KMS")
            joined.wait_until_ready()
            self.assertEqual(status(cluster, joined)["auto_unseal_error"], "")

            step("the key is lost: shares unseal each node, and the cluster moves to a new key")
            kms.lose_keys()
            new_key = kms.create_key()
            cluster.config = kms.config(new_key)
            for node in cluster.nodes:
                self.restart_sealed(cluster, node, "AWS KMS returned")
                for number in (1, 3, 5):
                    share = shares / f"share-{number}.txt"
                    cluster.cli("seal", "unseal", "--socket", node.data / "admin.sock", "--share-file", share)
                node.wait_until_ready()
            cluster.cli("seal", "add", "--type", "awskms")
            for node in cluster.nodes:
                (lost,) = (slot["slot"] for slot in slots(cluster, node) if slot["kms_key_id"] == old_key)
                cluster.cli("seal", "delete", lost, node=node)
            self.assert_seals(cluster, new_key)

            step("the whole cluster restarts without an operator")
            for node in cluster.nodes:
                node.process.stop()
            for node in cluster.nodes:
                node.start()
            for node in cluster.nodes:
                node.wait_until_ready()
            self.assertIn("orders", cluster.cli("key", "list"))

    def assert_seals(self, cluster, key):
        for node in cluster.nodes:
            found = sorted((slot["seal_type"], slot["kms_key_id"]) for slot in slots(cluster, node))
            self.assertEqual(found, [("awskms", key), ("shamir", "")], str(node))

    def restart_sealed(self, cluster, node, reason):
        node.process.stop()
        node.start()
        wait_for(f"{node} to report `{reason}`", lambda: reason in status(cluster, node).get("auto_unseal_error", ""))
        self.assertFalse(node.is_ready())


class S3Storage(unittest.TestCase):
    def test_restore_from_s3_loses_nothing(self):
        with Cluster() as cluster:
            s3, cli = seaweedfs.SeaweedFS(cluster), cluster.cli
            url = f"s3://{s3.bucket}/backups"
            cluster.env |= s3.credentials | {"AWS_ENDPOINT_URL": s3.endpoint, "NO_PROXY": "*"}
            bucket = {"url": url, "endpoint": s3.endpoint, "region": seaweedfs.REGION}
            cluster.config = cluster.backup_config(**bucket, every="1m", retention="1m")
            cluster.form()
            for key in ("orders", "early", "late"):
                cli("key", "create", key)

            step("the leader deletes a backup and its log once the next is a minute old")
            first_segment = min(key for key in s3.keys() if key.endswith(".chylog"))
            first_backup = min(wait_for("a backup", lambda: names(cluster)))
            wait_for("its deletion", lambda: first_backup not in names(cluster), timeout=300)
            wait_for("the deletion of the log before it", lambda: first_segment not in s3.keys())

            step("the log continues after a restart of every node")
            cluster.config = cluster.backup_config(**bucket)
            cli("key", "disable", "early")
            for node in cluster.nodes:
                node.restart()
            cli("backup", "verify", f"{url}/{max(names(cluster, '--dir', url))}", "--backup-key", cluster.backup_key)
            cli("key", "rotate", "orders")

            step("while S3 is down, keys work, but neither a revocation nor a new key is acknowledged")
            ciphertext = cluster.directory / "order.chy"
            with paused(s3.process):
                for change in (["disable", "late"], ["create", "refused"]):
                    self.assertRaisesRegex(CommandFailed, "PROTECTION_PENDING", cli, "key", *change, "--timeout", "10s")
                cli("encrypt", "orders", "--out", ciphertext, input="an order")
            cli("key", "create", "newest")
            cli("backup", "drill", "--backup", url, "--backup-key", cluster.backup_key)

            step("a restore needs --force while the cluster writes, and has every change")
            target = [*Node(cluster, "refused", cluster.directory).flags(), "--backup-key", cluster.backup_key]
            self.assertRaisesRegex(CommandFailed, "--force", cli, "backup", "restore", *target)
            cluster.restore("--force")
            self.assertEqual(cli("decrypt", "--in", ciphertext), "an order")
            for key in ("early", "late"):
                self.assertRaisesRegex(CommandFailed, "KEY_DISABLED", cli, "encrypt", key, input="secret")

            step("the restored cluster continues the log")
            cli("key", "rotate", "newest")
            cli("backup", "drill", "--backup", url, "--backup-key", cluster.backup_key)


@contextlib.contextmanager
def paused(process):
    """Makes a server accept connections without ever responding."""
    process.child.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.child.send_signal(signal.SIGCONT)


def status(cluster, node):
    (row,) = cluster.json("seal", "status", "--socket", node.data / "admin.sock")
    return row


def slots(cluster, node):
    return status(cluster, node)["slots"]


def names(cluster, *flags):
    return [backup["name"] for backup in cluster.json("backup", "list", *flags)]
