"""Makes copies and rehearses restores beside a running cluster, which must notice nothing."""

import contextlib
import shutil
import unittest

from harness import tools
from harness.cluster import Cluster, Node
from harness.process import CommandFailed, run, step, wait_for

PLAINTEXT = "a salary"


def contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


class Copies(unittest.TestCase):
    """Production is one node with a destination and an audit archive."""

    def test_copy_with_productions_settings_changes_nothing(self):
        with self.production() as cluster:
            copy = cluster.json("backup", "copy", "--backup-key", cluster.backup_key, *self.other.flags())
            self.assertIn("this cluster is a copy", " ".join(copy["warnings"]))
            self.other.start()
            self.other.wait_until_ready()
            self.use_both(copy)

            step("the copy says what it is, and why it does not use the destination and the archive")
            wait_for("the status", lambda: "so it writes nothing there" in self.copy_output("status"))
            self.assertIn(f"this cluster is a copy of cluster {self.cluster_id}", self.copy_output("status"))
            wait_for("the audit status", lambda: "so it writes nothing there" in self.copy_output("audit", "status"))
            self.assertEqual([path.name for path in (cluster.backups / "log").iterdir()], [self.cluster_id])
            self.assertEqual([path.name for path in self.archive.iterdir()], [self.cluster_id])

    def test_advice_after_a_rehearsal_with_a_real_restore_works(self):
        with self.production() as cluster:
            copied = shutil.copytree(cluster.backups, cluster.directory / "copied", ignore=shutil.ignore_patterns(".*"))
            cluster.config = ""
            source = ["--backup", copied, "--backup-key", cluster.backup_key]
            restore = ["backup", "restore", *source, *self.other.flags()]
            self.assertRaisesRegex(CommandFailed, "chancery backup copy", cluster.cli, *restore)
            cluster.cli(*restore, "--force")
            self.other.start()
            self.other.wait_until_ready()
            cluster.cli("key", "list", node=self.other)

            with self.assertRaisesRegex(CommandFailed, "delete `trust.json`") as refused:
                cluster.cli("key", "list")
            self.assertNotIn("restore it again", str(refused.exception))
            self.other.process.stop()
            (cluster.directory / "root/trust.json").unlink()

    @contextlib.contextmanager
    def production(self):
        """Yields the cluster, and checks afterward that its old and new keys work."""
        with Cluster() as self.cluster:
            cluster = self.cluster
            self.archive = cluster.directory / "archive"
            self.archive.mkdir()
            cluster.config = cluster.backup_config()
            cluster.config += f'audit.archive = {{ url = "file://{self.archive}", interval = "1s" }}\n'
            self.cluster_id = cluster.init()["cluster_id"]
            self.ciphertext = self.encrypt_with_new_key("orders")
            wait_for("the archive", (self.archive / self.cluster_id / "manifest").exists)
            # This node has production's settings, but is not one of its members.
            self.other = Node(cluster, 9, cluster.directory)
            yield cluster
            for ciphertext in (self.ciphertext, self.encrypt_with_new_key("payroll")):
                self.assertEqual(cluster.cli("decrypt", input=ciphertext), PLAINTEXT)

    def use_both(self, copy):
        step("the admin uses the copy through a context, and no mistake changes the credentials for production")
        cluster = self.cluster
        credentials = contents(cluster.directory / "root")
        pin = ["--addr", self.other.address, "--cluster-key", copy["cluster_key_hash"]]
        self.with_contexts("context", "copy", "staging", "--credentials", cluster.directory / "root", *pin)
        self.assertEqual(self.with_contexts("decrypt", input=self.ciphertext, CHANCERY_CONTEXT="staging"), PLAINTEXT)
        self.assertRaises(CommandFailed, cluster.cli, "key", "list", node=self.other)
        self.assertRaises(CommandFailed, cluster.cli, "context", "pin", "set", *pin)
        join = ["auth", "operator", "key", "join", "root", "--cluster", copy["cluster_id"], *pin]
        self.assertRaisesRegex(CommandFailed, "context copy", cluster.cli, *join)
        self.assertEqual(contents(cluster.directory / "root"), credentials)

    def encrypt_with_new_key(self, name):
        self.cluster.cli("key", "create", name)
        return self.cluster.cli("encrypt", name, "--armor", input=PLAINTEXT)

    def with_contexts(self, *arguments, input="", **variables):
        """Runs `chancery` with the contexts in the cluster's directory."""
        env = {"XDG_CONFIG_HOME": self.cluster.directory / "config", "CHANCERY_TIMEOUT": "60s", **variables}
        return run(tools.chancery(), *arguments, env=env, input=input)

    def copy_output(self, *arguments):
        """The output of a command on the copy, even if it exits with an error."""
        try:
            return self.with_contexts(*arguments, CHANCERY_CONTEXT="staging")
        except CommandFailed as failure:
            return str(failure)
