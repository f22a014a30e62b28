"""Gives a cluster an S3 service that lacks a feature, or that demands one. Also a part of the `sites` suite."""

import contextlib
import unittest

from harness import seaweedfs
from harness.cluster import Cluster
from harness.process import CommandFailed, step, wait_for
from harness.s3_proxy import S3Proxy


class LimitedStores(unittest.TestCase):
    def test_store_that_ignores_conditions_protects_nothing(self):
        with self.cluster_with_proxy() as cluster:
            cluster.init()
            cluster.cli("key", "create", "orders")
            ciphertext = cluster.directory / "order.chy"
            cluster.cli("encrypt", "orders", "--out", ciphertext, input="an order")

            step("after its next start, the node names the fault and creates no key")
            (node,) = cluster.nodes
            node.process.stop()
            self.proxy.ignores_conditions = True
            log = self.objects(".chylog")
            node.start()
            node.wait_until_ready()
            self.wait_for_status("If-None-Match")
            self.assert_no_new_key()
            self.assertEqual(cluster.cli("decrypt", "--in", ciphertext), "an order")

            step("a forced restore writes no marker")
            settings = ["--config", cluster.write("restored.toml", cluster.config), "--seal", "file"]
            settings += ["--data-dir", cluster.directory / "restored"]
            settings += ["--api-listen", node.address, "--peer-listen", node.peer]
            restore = ["backup", "restore", "--force", "--backup-key", cluster.backup_key, *settings]
            self.assertRaisesRegex(CommandFailed, "If-None-Match", cluster.cli, *restore)
            self.assertEqual(self.objects(".chylog"), log)

            step("the outage ends with its cause")
            self.proxy.ignores_conditions = False
            wait_for("the destination to work", lambda: node.metric("backup_destination_failing") == 0)
            cluster.cli("key", "create", "later")
            self.assertEqual(self.objects(".self-test"), [])

    def test_store_that_refuses_deletion_is_reported_and_still_protects(self):
        with self.cluster_with_proxy() as cluster:
            cluster.init()
            cluster.cli("key", "create", "orders")
            self.proxy.refuses_deletion = True
            for key in ("first", "second"):
                cluster.nodes[0].restart()
                cluster.cli("key", "create", key)
                self.wait_for_status("does not delete")
            self.assertEqual(len(self.objects(".self-test")), 1)

            step("deletion works without the bulk operation")
            self.proxy.refuses_deletion = False
            wait_for("the warning to end", lambda: "does not delete" not in self.status())
            self.assertEqual(self.objects(".self-test"), [])

    def test_required_encryption_header_has_a_setting(self):
        with self.cluster_with_proxy() as cluster:
            cluster.init()
            self.proxy.requires_encryption = True
            cluster.nodes[0].restart()
            self.wait_for_status("backup.encryption")
            self.assert_no_new_key()
            cluster.config = cluster.backup_config(url=self.url, encryption="AES256")
            cluster.nodes[0].restart()
            cluster.cli("key", "create", "orders")
            self.assertIn("log is complete", cluster.cli("backup", "drill", "--backup", self.url, *self.backup_key))

    @contextlib.contextmanager
    def cluster_with_proxy(self):
        """The endpoint is plain HTTP and comes from a variable, on a host that has no trust store."""
        with Cluster() as self.cluster:
            cluster = self.cluster
            self.s3 = seaweedfs.SeaweedFS(cluster)
            self.proxy = S3Proxy(cluster, self.s3)
            self.url, self.backup_key = f"s3://{self.s3.bucket}/backups", ["--backup-key", cluster.backup_key]
            cluster.env |= self.s3.credentials | {"AWS_ENDPOINT_URL": self.proxy.endpoint, "NO_PROXY": "*"}
            cluster.env |= {"SSL_CERT_FILE": "/dev/null", "SSL_CERT_DIR": cluster.directory / "none"}
            cluster.config = cluster.backup_config(url=self.url)
            yield cluster

    def objects(self, suffix):
        return sorted(key for key in self.s3.keys() if key.endswith(suffix))

    def status(self):
        """The output of `cluster status`, whatever its exit code."""
        try:
            return self.cluster.cli("cluster", "status")
        except CommandFailed as failure:
            return failure.done.stdout

    def wait_for_status(self, text):
        wait_for(f"the status to say `{text}`", lambda: text in self.status())

    def assert_no_new_key(self):
        create = ["key", "create", "refused", "--timeout", "10s"]
        self.assertRaisesRegex(CommandFailed, "PROTECTION_PENDING", self.cluster.cli, *create)
