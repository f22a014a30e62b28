"""Rolling upgrades with a rollback, under load: from each release to the program under test, and from that program to
a next cluster version that exists only in a build made for this suite.

docs/spec/compatibility.md describes the rules that make this work.
"""

import itertools
import threading
import unittest

from harness import tools
from harness.cluster import Cluster
from harness.process import CommandFailed, step, wait_for

PLAINTEXT = "order 42"
# Needs the cluster version of `tools.next_version_program`.
NEW_CHANGE = ("key", "alias", "update", "demo", "--key", "orders")


class Load:
    """Encrypts, decrypts and changes keys on background threads, and collects every failure."""

    def __init__(self, cluster):
        self.rounds = {self._use_key: 0, self._change_keys: 0}
        self.failures = []
        self._cluster = cluster
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._repeat, args=[work]) for work in self.rounds]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *error):
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def wait_for_progress(self):
        """Waits until every thread has done a whole round, and fails if any call has failed."""
        before = dict(self.rounds)
        wait_for("the load", lambda: all(self.rounds[work] >= count + 2 for work, count in before.items()))
        assert not self.failures, "\n".join(map(str, self.failures))

    def _repeat(self, work):
        for number in itertools.takewhile(lambda _: not self._stop.is_set(), itertools.count()):
            try:
                work(number)
            except Exception as failure:
                self.failures.append(failure)
            self.rounds[work] += 1

    def _use_key(self, number):
        ciphertext = self._cluster.directory / f"ciphertext-{number}"
        self._cluster.cli("encrypt", "orders", "--out", ciphertext, input=PLAINTEXT)
        # The first ciphertext is from the old build.
        for path in (ciphertext, ciphertext.with_name("ciphertext-0")):
            assert self._cluster.cli("decrypt", "--in", path) == PLAINTEXT

    def _change_keys(self, number):
        self._cluster.cli("key", "create", f"load-{number}")
        self._cluster.cli("key", "rotate", "orders")
        self._cluster.cli("key", "disable", f"load-{number}")


class RollingUpgrade(unittest.TestCase):
    def test_upgrade_from_each_release(self):
        programs = tools.baseline_programs()
        if not programs:
            self.skipTest("tests/baseline has no release from 0.3.0 on")
        for old in programs:
            step(f"start from {old}")
            self.upgrade(old, tools.chancery(), gated_changes=[])

    def test_upgrade_to_the_next_version(self):
        step("build the next version")
        self.upgrade(tools.chancery(), tools.next_version_program(), gated_changes=[NEW_CHANGE])

    def upgrade(self, old, new, gated_changes):
        """Each of `gated_changes` is a command line that `new` must refuse until `cluster upgrade`."""
        with Cluster() as cluster:
            # The harness uses the current command line syntax, so only the nodes run another program.
            cluster.server_program = old
            cluster.form()
            cluster.add_history()
            cluster.cli("key", "create", "orders")
            cluster.cli("key", "alias", "create", "demo", "--key", "retired")
            with Load(cluster) as load:
                load.wait_for_progress()
                step("upgrade every node")
                self.roll(cluster, load, new)
                self.assert_refused(cluster, gated_changes)
                step("roll every node back")
                self.roll(cluster, load, old)
                step("upgrade every node again")
                self.roll(cluster, load, new)
                self.assert_refused(cluster, gated_changes)
                step("cluster upgrade")
                self.raise_version(cluster)
                for change in gated_changes:
                    cluster.cli(*change)
                self.assert_consistent(cluster, load)
            self.assertEqual(load.failures, [])
            step(f"{sum(load.rounds.values()) * 3} calls, none failed")

    def roll(self, cluster, load, program):
        """Restarts the nodes with `program`, one at a time."""
        cluster.server_program = program
        for node in cluster.nodes:
            node.restart()
            self.assert_consistent(cluster, load)

    def assert_consistent(self, cluster, load):
        """No call has failed, every node has the same state hash as every other, and the audit logs verify."""
        load.wait_for_progress()
        wait_for("every node to be healthy", cluster.members)
        for node in cluster.nodes:
            wait_for(f"equal hashes on {node}", lambda: node.metric("state_hash_matching_nodes") == len(cluster.nodes))
            self.assertNotIn("state hash mismatch", node.process.log.read_text())
        cluster.cli("audit", "verify")

    def raise_version(self, cluster):
        before = cluster.json("cluster", "status")
        if before["state_version_supported"] == before["state_version"]:
            with self.assertRaisesRegex(CommandFailed, "already at version"):
                cluster.cli("cluster", "upgrade")
            return
        cluster.cli("cluster", "upgrade")
        version = before["state_version_supported"]
        wait_for(f"version {version}", lambda: cluster.json("cluster", "status")["state_version"] == version)

    def assert_refused(self, cluster, changes):
        for change in changes:
            with self.assertRaisesRegex(CommandFailed, "chancery cluster upgrade"):
                cluster.cli(*change)
