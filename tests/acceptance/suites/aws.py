"""Auto-unseal against moto's KMS, and backups and the revocation journal in SeaweedFS's S3."""

import contextlib
import signal
import unittest

from harness import seaweedfs
from harness.cluster import Cluster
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
    def test_restore_from_s3_keeps_a_later_revocation(self):
        with Cluster() as cluster:
            s3, identity = seaweedfs.SeaweedFS(cluster), cluster.directory / "backup.key"
            backups, journal = f"s3://{s3.bucket}/backups", f"s3://{s3.bucket}/journal"
            service = f'endpoint = "{s3.endpoint}"\nregion = "{seaweedfs.REGION}"\n'
            cluster.env |= s3.credentials | {"AWS_ENDPOINT_URL": s3.endpoint, "NO_PROXY": "*"}
            cluster.config = f'[journal]\nurl = "{journal}"\n{service}'
            cluster.form()
            keys = [f"key-{number}" for number in range(20)]
            for key in keys:
                cluster.cli("key", "create", key)

            step("a node backs up to the bucket, and keeps only its newest backup")
            node = cluster.nodes[0]
            recipient = cluster.json("backup", "keygen", "--out", identity)["recipient"]
            node.config = f'[backup]\nurl = "{backups}"\n{service}recipients = ["{recipient}"]\nevery = "1m"\nkeep = 1'
            node.restart()
            (first,) = wait_for("a backup", lambda: names(cluster))
            wait_for("its replacement", lambda: (found := names(cluster)) and first not in found, timeout=120)
            node.config = ""
            node.restart()
            backup = f"{backups}/{max(names(cluster, '--dir', backups))}"
            cluster.cli("backup", "verify", backup, "--backup-key", identity)

            step("every node appends to one journal, also after a restart")
            for key in keys[:-2]:
                cluster.cli("key", "disable", key)
            for node in cluster.nodes:
                node.restart()
            cluster.cli("key", "disable", keys[-2])

            step("a revocation is not acknowledged while S3 is down")
            with paused(s3.process), self.assertRaisesRegex(CommandFailed, "revocation journal"):
                cluster.cli("key", "disable", keys[-1], "--timeout", "10s")
            wait_for("the last revocation", lambda: cluster.json("backup", "journal", "verify", journal)["disabled"] == len(keys))

            step("the objects concatenate to a journal file")
            s3.download(cluster.directory / "bucket")
            objects = sorted((cluster.directory / "bucket/journal").iterdir())
            file = cluster.write("joined.journal", "".join(path.read_text() for path in objects))
            self.assertEqual(cluster.json("backup", "journal", "verify", file)["disabled"], len(keys))

            step("the restored cluster has the revocations, and continues the journal")
            cluster.restore(backup, identity, "--journal", journal)
            for key in (keys[0], keys[-1]):
                with self.assertRaisesRegex(CommandFailed, "disabled"):
                    cluster.cli("encrypt", key, input="secret")
            wait_for(
                "the next generation", lambda: cluster.json("backup", "journal", "verify", journal)["generation"] == 2
            )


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
