"""Retention goes by age, and status, receipts and drills say only what the destination's contents show."""

import shutil
import unittest

from harness import tools
from harness.cluster import Cluster
from harness.process import CommandFailed, run, step, wait_for

RESTORABLE = "only by `chancery backup restore`"
# The leader reads a small backup again after a minute, and repairs at most once a minute.
TIMEOUT = 300


def start(cluster, **settings):
    cluster.config = cluster.backup_config(site="offsite", **settings)
    cluster.init()
    wait_for_status(cluster, RESTORABLE)


def wait_for_status(cluster, text):
    wait_for(f"status to say {text}", lambda: text in cluster.cli("cluster", "status"), timeout=TIMEOUT)


def backups(cluster):
    return sorted(cluster.backups.glob("*.chybackup"))


def drill(cluster, source, *flags):
    return cluster.cli("backup", "drill", "--backup", source, "--backup-key", cluster.backup_key, *flags)


def change_byte(path):
    content = bytearray(path.read_bytes())
    content[-200] ^= 1
    path.write_bytes(content)


class Retention(unittest.TestCase):
    def test_forced_backups_neither_displace_older_ones_nor_pile_up(self):
        with Cluster() as cluster:
            start(cluster)
            first = backups(cluster)[0]
            step("a damaged head forces a full backup each time")
            for number in range(12):
                change_byte(max(cluster.backups.glob("log/*/*.chylog")))
                cluster.cli("key", "create", f"key-{number}")
            wait_for("the surplus to be deleted", lambda: len(backups(cluster)) <= 5, timeout=TIMEOUT)
            self.assertIn(first, backups(cluster))
            drill(cluster, cluster.backups)

    def test_failing_deletion_shows_and_the_erasure_then_completes(self):
        with Cluster() as cluster:
            start(cluster, every="1m", retention="1m")
            cluster.cli("privacy", "subject", "encrypt", "ann", "--out", cluster.directory / "ann.chy", input="secret")
            receipt = cluster.directory / "ann.receipt"
            cluster.cli("privacy", "subject", "erase", "ann", "--yes", "--out", receipt)
            self.assertIn("\ndestination due ", receipt.read_text())

            def new_receipt():
                return cluster.cli("privacy", "subject", "receipt", "ann")

            step("a mount point cannot be deleted, even by root")
            stuck = backups(cluster)[0]
            run("mount", "--bind", stuck, stuck)
            try:
                wait_for_status(cluster, "old backups cannot be deleted")
                wait_for("a receipt without a date", lambda: "\ndestination held\n" in new_receipt(), timeout=TIMEOUT)
            finally:
                run("umount", stuck)
            wait_for("the deletion", lambda: "\ndestination deleted\n" in new_receipt(), timeout=TIMEOUT)
            self.assertFalse(stuck.exists())

    def test_full_destination_is_pruned(self):
        with Cluster() as cluster:
            cluster.backups.mkdir()
            run("mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", cluster.backups)
            cluster.on_exit(run, "umount", "--lazy", cluster.backups)
            start(cluster, every="1m", retention="1m")
            first = backups(cluster)[0]
            wait_for("a second backup", lambda: len(backups(cluster)) > 1, timeout=TIMEOUT)
            with self.assertRaises(OSError), open(cluster.backups / "filler", "wb", buffering=0) as filler:
                while True:
                    filler.write(bytes(4096))
            wait_for("the deletion of the first backup", lambda: not first.exists(), timeout=TIMEOUT)
            drill(cluster, cluster.backups, "--max-age", "1h")


class Contents(unittest.TestCase):
    def test_changed_byte_in_the_only_backup_is_repaired(self):
        with Cluster() as cluster:
            start(cluster)
            change_byte(backups(cluster)[0])
            wait_for("a new backup", lambda: len(backups(cluster)) == 2, timeout=TIMEOUT)
            wait_for_status(cluster, RESTORABLE)
            drill(cluster, cluster.backups)

    def test_drill_fails_on_an_old_copy_unless_its_age_is_accepted(self):
        with Cluster() as cluster:
            start(cluster)
            copy = cluster.directory / "copy"
            shutil.copytree(cluster.backups, copy, ignore=shutil.ignore_patterns(".partial-*"))
            month_later = tools.faketime_environment(cluster.write("offset", "+30d"))
            command = [tools.chancery(), "backup", "drill", "--backup", copy, "--backup-key", cluster.backup_key]
            command += ["--any-cluster"]
            self.assertRaisesRegex(CommandFailed, "old copy", run, *command, env=month_later)
            self.assertIn("by this machine's clock", run(*command, "--max-age", "31d", env=month_later))
